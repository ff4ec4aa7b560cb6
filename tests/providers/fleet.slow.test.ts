// needs: postgres
// timeout: 45 minutes
/** The scenario of all providers for a fleet's database, which has no shards. Then what only a fleet does with nodes. */
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { query, testFleet } from "../fleet/lib.ts";
import { commandsFor } from "./lib/commands.ts";
import { eventually, playScenario } from "./lib/scenario.ts";

await using fleet = testFleet(t);
const { run, endedAt, listed } = fleet;
await run(fleet.up);

type Status = { ruleset: { cohort: string[]; policy: string } };
const rulesetOf = async (name: string) => (await run<Status>(`status --tenant ${name}`)).ruleset;

await t.test("one shard", (test) =>
  playScenario(test, async () => {
    const first = await run("fleet create shop --nodes 2 --idle 0");
    return {
      shards: [],
      run: commandsFor("--dir", fleet.dir, "--tenant", "shop"),
      sql: (text) => query(first, text),
      addNodes: () => run("node add --tenant shop"),
      async restore() {
        const copy = await run("branch shop copy --at now");
        return (text) => query(copy, text);
      },
    };
  }),
);

// The scenario leaves it so. Then each of the cases below can run alone, too.
const shop = await run("fleet create shop --nodes 3 --idle 0");
await query(shop, "create table kept as select 7 as i");
for (const { name } of (await listed()).filter(({ name }) => name !== "shop")) {
  await run(`fleet drop ${name} --yes`);
}

await t.test("what a fleet can't do is refused, and changes nothing", async (test) => {
  const before = await rulesetOf("shop");
  for (const [line, why] of [
    ["node add --tenant shop", /room for 3 of 4 nodes/],
    ["node add --id h9 --tenant shop", /No host fits/],
    ["node add --observer --tenant shop", /no observers/],
    ["node remove h1 --tenant shop", /add --purge/],
    ["policy set any-n:n=5 --tenant shop", /doesn't fit/],
    ["node add --tenant fleet", /keeps its nodes/],
  ] as const) {
    await test.rejects(run(line), why, line);
  }
  test.same(await rulesetOf("shop"), before);
});

await t.test("an interrupted change of the node count is finished by the same command", async (test) => {
  const counts = async () => [
    (await rulesetOf("shop")).cohort.length,
    (await run<{ nodes: unknown[] }>("status --tenant shop")).nodes.length,
  ];
  for (const step of [1, 2, 3]) {
    for (const [line, nodes] of [
      ["node remove h3 --purge --tenant shop", 2],
      ["node add --tenant shop", 3],
    ] as const) {
      test.ok(await endedAt(step, line), `${line} has a step ${step}`);
      await run(line);
      test.same(await counts(), [nodes, nodes], `${line}, after step ${step}`);
    }
  }
  test.same(await query(shop, "table kept"), [7]);
});

await t.test("a drain keeps a database's node count and policy", async (test) => {
  await run("policy set any-n:n=2 --tenant shop");
  await run(`fleet up --host h4=${fleet.net}.4/c`);
  await run("fleet drain h3");
  test.match(await rulesetOf("shop"), { cohort: ["h1", "h2", "h4"], policy: "any-n" });
  await run("policy set majority --tenant shop");
  await run("node replace h4 --tenant shop");
  await run("fleet tend");
  await eventually("only shop", async () => (await listed()).length === 1);
  test.same((await rulesetOf("shop")).cohort, ["h1", "h2", "h4"]);
});

await t.test("a branch and a restore inherit the policy, if their nodes fit it", async (test) => {
  await run("policy set cross-zone --tenant shop");
  await test.resolves(run("fleet create shop --nodes 3 --idle 0"), "the policy is no option of create");
  await run("branch shop two --nodes 2");
  test.match(await run("branch two like"), { seats: { length: 2 } }, "it has its original's number of nodes");
  await run("fleet drop like --yes");
  test.match(await rulesetOf("two"), { policy: "cross-zone" });
  const { stderr } = await quorate("branch", "two", "one", "--nodes=1", "--dir", fleet.dir);
  test.match(stderr, /WARNING: one gets the policy majority, because its original's policy cross-zone can't/);
  test.match(await rulesetOf("one"), { policy: "majority" });
  test.match(await run("fleet drop two --yes"), { kept: { isWhole: true, segment: String } });
  const restored = await run("fleet restore two");
  test.match(await rulesetOf("two"), { policy: "cross-zone", cohort: { length: 2 } });
  test.same(await query(restored, "table kept"), [7]);
});
