// needs: postgres
/** A session whose password has changed works on, or ends. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
const gateway = await startTestGateway(
  { host: "127.0.0.1", port: postgres.port },
  { authentication: { method: "scram" }, pool: { waitMs: 3_600_000 } },
);
t.teardown(() => gateway.close());

/** Sessions that have needed one server connection so far. */
async function sessionsOf(user: string, count: number, change: string) {
  await postgres.sql(`create role ${user} login password 'old'`);
  const clients: pg.Client[] = [];
  while (clients.length < count) {
    clients.push(await gateway.client({ user, password: "old" }));
  }
  const pool = gateway.worker.pools.get(`postgres\0${user}`);
  if (pool === undefined) {
    throw new Error("no pool");
  }
  // A slow first login makes the pool open another one.
  const hasOne = (): boolean => {
    gateway.worker.options.transport.turn(() => void (pool.idle.length > 1 && pool.giveUpIdle()));
    return pool.servers.size === 1;
  };
  await poll(hasOne, { what: "one connection", timeoutMs: 20_000 });
  await postgres.sql(`alter role ${user} ${change}`);
  return { clients, pool, first: clients[0] as pg.Client, last: clients.at(-1) as pg.Client };
}

const endOf = (client: pg.Client): Promise<void> => new Promise((resolve) => client.once("end", resolve));

function sweepAfter(ms: number): void {
  const { pools, options } = gateway.worker;
  const { nowMs } = pools;
  pools.nowMs = () => nowMs.call(pools) + ms;
  options.transport.turn(() => pools.sweep());
  pools.nowMs = nowMs;
}

for (const password of ["old", "new"]) {
  t.test(`the ${password} text: sessions share the connections that are open`, async (t) => {
    const user = `sets_${password}`;
    const { clients, pool, first, last } = await sessionsOf(user, 8, `password '${password}'`);
    await first.query("begin");
    const answers = Promise.all(clients.slice(1).map((each) => each.query("select 1")));
    await poll(() => pool.target.refusalOf(pool.account.keys) !== undefined, {
      what: "a refused login",
      timeoutMs: 20_000,
    });
    await first.query("commit");
    t.equal((await answers).length, 7);
    await poll(() => pool.servers.size === 1, { what: "the other logins to fail", timeoutMs: 20_000 });
    sweepAfter(7_200_000);
    await t.resolves(last.query("select 1"), "the connection is kept beyond its idle time and its age");

    await first.query("begin");
    const waiting = last.query("select 1");
    await gateway.client({ user, password });
    await t.resolves(waiting, "a new login gives all of them new connections");
  });
}

t.test("a session ends if no connection becomes free", async (t) => {
  const { pool, first, last } = await sessionsOf("waits", 2, "password 'old'");
  await first.query("begin");
  const [ended, refused] = [
    endOf(last),
    t.rejects(last.query("select 1"), { code: "28P01", severity: "FATAL" }),
  ];
  await poll(() => pool.target.refusalOf(pool.account.keys) !== undefined, {
    what: "a refused login",
    timeoutMs: 20_000,
  });
  sweepAfter(11_000);
  await Promise.all([ended, refused]);
  await t.resolves(first.query("commit"));
});

for (const [user, change, code] of [
  ["loses", "password 'old'", "28P01"],
  ["barred", "nologin", "28000"],
] as const) {
  t.test(`${change}: a session ends if no connection is left`, async (t) => {
    const { pool, first } = await sessionsOf(user, 1, change);
    pool.reconnect();
    await Promise.all([endOf(first), t.rejects(first.query("select 1"), { code, severity: "FATAL" })]);
  });
}
