// needs: postgres
/** No request takes down more than two leaders, also if they go down in the gateway's own queries for it. */
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t, { type Test } from "tap";
import { writersSql } from "../src/backend/probe.ts";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { startProxy } from "./lib/proxy.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

const statement = "SELECT 42 AS answer";
const maxCrashes = 5;

/** A leader goes down when it answers a connection that `crashesOn` names. Then the next one leads. */
async function cluster(t: Test) {
  const crashes: string[] = [];
  const rule = { crashesOn: (_sent: string): boolean => false };
  const proxy = await startProxy(postgres.port, {
    cut(_, { sent }) {
      if (crashes.length >= maxCrashes || !rule.crashesOn(sent)) {
        return false;
      }
      crashes.push(sent.includes(statement) ? "the client's" : "the gateway's");
      leaders.set({ leader: undefined, holding: false, followers: [] });
      for (const each of proxy.passages) {
        each.lose();
      }
      setImmediate(() => leaders.set(leading(crashes.length + 1)));
      return true;
    },
  });
  const leading = (term: number): View => ({
    leader: { node: "n1", term, host: "127.0.0.1", port: proxy.port },
    holding: false,
    followers: [],
  });
  const leaders = new SettableLeaderSource(leading(1));
  // A larger pool opens a second connection during a login, whose first query could come before the client's statement.
  const config = { pool: { size: 1 } };
  const gateway = await startTestGateway({ host: "127.0.0.1", port: proxy.port }, config, leaders);
  t.teardown(async () => {
    await gateway.close();
    proxy.close();
  });
  return {
    gateway,
    crashes,
    rule,
    reconnect: () => gateway.worker.pools.get("postgres\0postgres")?.reconnect(),
  };
}

const anySelect = (sent: string): boolean => /select/i.test(sent);

for (const [what, crashesOn] of [
  ["the first query of a new connection", anySelect],
  ["the session's settings", (sent: string) => sent.includes("77MB") || sent.includes(statement)],
  [
    "the question of what may have written",
    (sent: string) => sent.includes(writersSql) || sent.includes(statement),
  ],
] as const) {
  t.test(`the client's statement, and then ${what}`, async (t) => {
    const { gateway, crashes, rule } = await cluster(t);
    const client = await gateway.client();
    await client.query("set work_mem = '77MB'");
    rule.crashesOn = crashesOn;
    await t.rejects(client.query(statement), { code: "57P02" });
    t.same(crashes, ["the client's", "the gateway's"]);
    rule.crashesOn = () => false;
    t.same((await client.query(statement)).rows, [{ answer: 42 }], "the session continues");
  });
}

t.test("a request that no server has got yet", async (t) => {
  const { gateway, crashes, rule, reconnect } = await cluster(t);
  const client = await gateway.client();
  reconnect();
  rule.crashesOn = anySelect;
  await t.rejects(client.query(statement), { code: "57P02", detail: "The request was not executed." });
  t.same(crashes, ["the gateway's", "the gateway's"]);

  reconnect();
  rule.crashesOn = (sent) => crashes.length === 2 && anySelect(sent);
  t.same((await client.query(statement)).rows, [{ answer: 42 }], "control: one loss costs no error");
  t.equal(crashes.length, 3);
});

t.test("a login", async (t) => {
  const { gateway, crashes, rule } = await cluster(t);
  rule.crashesOn = anySelect;
  await t.rejects(gateway.client(), { code: "57P02" });
  t.equal(crashes.length, 2);
});
