/** A real fleet of one host. `npm run fleet:verbs` has three, and all the other commands. */
import { readdirSync } from "node:fs";
import t from "tap";
import { query, testFleet } from "./fleet/lib.ts";

await t.test("a database is made, suspended, woken by a client, branched and dropped", async (test) => {
  await using fleet = testFleet(test);
  const { run, net, paths, postmaster } = fleet;
  await run(`fleet up --host h1=${net}.1/a --no-backup`);
  const shop = await run("fleet create shop");
  await query(shop, "create table t as select 1 as i");
  await run("fleet suspend shop");
  test.equal(postmaster("h1", shop), undefined);
  test.match(await run("status --tenant shop"), { nodes: [{ role: "suspended" }] });
  test.same(await query(shop, "table t"), [1]);

  const branch = await run("branch shop try");
  await query(branch, "insert into t values (2)");
  test.same(await query(shop, "table t"), [1]);
  await test.rejects(query({ url: shop.url.replace("/shop?", "/try?") }, "select"), /password/);

  await run("fleet drop shop --yes");
  await test.rejects(query(shop, "select"));
  test.same(await query(branch, "table t"), [1, 2]);
  test.same(readdirSync(paths("h1").node("")).sort(), [branch.cluster, "fleet"]);
});
