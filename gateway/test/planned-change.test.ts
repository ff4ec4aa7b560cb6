// needs: postgres
/** A planned change of the leader: requests are held or taken back. One server plays each leader in turn. */
// It has no extension, so running writes are taken back. Without that, these cases need a leader that holds.

import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import type { Pool } from "../src/backend/pool.ts";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { closeBarrier } from "./lib/barrier.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create table notes (id int primary key, by_whom text)");

const address = { host: "127.0.0.1", port: postgres.port };
const at = (term: number): View => ({
  leader: { node: `n${term}`, term, ...address },
  holding: false,
  followers: [],
});
const leaders = new SettableLeaderSource(at(3));
const gateway = await startTestGateway(address, { pool: { size: 10, waitMs: 10_000 } }, leaders);
t.teardown(() => gateway.close());

const login = () => RawClient.login(gateway.port, { user: "postgres", database: "postgres" });

t.test("a planned change: new transactions wait, open ones end", async (t) => {
  const open = await login();
  const other = await login();
  await open.query("begin");
  leaders.set({ ...at(3), holding: true });
  other.send(wire.query("select 'held'"));
  t.match(readable(await open.query("insert into notes values (7, 'x')")), ["C INSERT 0 1\0", "Z T"]);
  t.match(readable(await open.query("commit")), ["C COMMIT\0", "Z I"]);
  t.equal(gateway.worker.pools.get("postgres\0postgres")?.waitingCount, 1);
  leaders.set(at(3));
  t.match(readable(await other.until(1)).join(), /held/);
  open.close();
  other.close();
});

t.test("a planned change in the middle of a request of several statements", async (t) => {
  const client = await login();
  await postgres.sql("create table steps (n int)");
  const barrier = await closeBarrier(postgres);
  client.send(wire.query("insert into steps values (1); insert into steps select 2 from barrier"));
  await barrier.reached();
  leaders.set({ ...at(3), holding: true });
  t.match(
    readable(await client.until(1)).slice(-2),
    [/\|C40001\|/, "Z I"],
    "it says that it was rolled back, and was",
  );
  await barrier.open();
  leaders.set(at(3));
  t.equal(await postgres.sql("select count(*) from steps"), "0");
  client.close();
});

t.test("a request that is taken back before its BEGIN has run leaves a failed transaction", async (t) => {
  const client = await login();
  const barrier = await closeBarrier(postgres);
  client.send(wire.query("select 1; select from barrier; begin"));
  await barrier.reached();
  leaders.set({ ...at(3), holding: true });
  t.match(readable(await client.until(1)).slice(-2), [/\|C40001\|/, "Z E"]);
  await barrier.open();
  leaders.set(at(3));
  t.match(readable(await client.query("insert into steps values (3)")), [/\|C25P02\|/, "Z E"]);
  t.same(readable(await client.query("commit")), ["C ROLLBACK\0", "Z I"]);
  t.equal(await postgres.sql("select count(*) from steps"), "0");
  client.close();
});

/** The gateway's cancel requests are held until they are let go. */
function holdCancels(): () => void {
  const { worker } = gateway;
  const { sendCancel } = worker.clients;
  const held: (() => void)[] = [];
  worker.clients.sendCancel = (...args) => void held.push(() => sendCancel.apply(worker.clients, args));
  return () => {
    worker.clients.sendCancel = sendCancel;
    for (const each of held) {
      each();
    }
  };
}

t.test("a cancel request that comes late doesn't hit the client's next request", async (t) => {
  const client = await login();
  const pool = gateway.worker.pools.get("postgres\0postgres");
  const cancelled = () => [...(pool?.servers ?? [])].filter((each) => each.cancels.pending).length;
  const letGo = holdCancels();
  const barrier = await closeBarrier(postgres);
  client.send(wire.query("insert into notes select 8 from barrier"));
  await barrier.reached();
  leaders.set({ ...at(3), holding: true });
  await poll(() => cancelled() === 1, { what: "it to be taken back", timeoutMs: 60_000 });
  await barrier.open();
  t.match(
    readable(await client.until(1)),
    ["C INSERT 0 1\0", "Z I"],
    "it is answered before it is cancelled",
  );
  t.equal(cancelled(), 1, "its cancel is on its way");
  client.send(wire.query("insert into notes select 9, pg_sleep(0.5)::text"));
  await new Promise((resolve) => setTimeout(resolve, 100));
  letGo();
  leaders.set(at(3));
  t.match(readable(await client.until(1)), ["C INSERT 0 1\0", "Z I"]);
  client.close();
});

t.test("a request that was taken back is made once, whatever is in its way", async (t) => {
  let term = 3;
  for (const [text, what] of [
    ["insert into notes select $, nextval('seq') from barrier /* taken back */", "a sequence"],
    ["insert into notes select $ from barrier /* taken back */", "settings to be changed"],
  ] as const) {
    await postgres.sql("create sequence if not exists seq; delete from notes");
    const client = await RawClient.login(gateway.port, {
      user: "postgres",
      database: "postgres",
      work_mem: "5MB",
    });
    const barrier = await closeBarrier(postgres);
    client.send(wire.query(text.replace("$", "10")));
    await barrier.reached();
    leaders.set({ ...at(term), holding: true });
    const pool = gateway.worker.pools.get("postgres\0postgres") as Pool;
    while (pool.waitingCount === 0) {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    await barrier.open();
    // The leader changes again while the next connection is being given the client's settings.
    const { release } = pool;
    pool.release = (server) => {
      release.call(pool, server);
      if (pool.release === release) {
        return;
      }
      pool.release = release;
      leaders.set(at(++term));
    };
    leaders.set(at(++term));
    const answer = readable(await client.until(1));
    t.match(answer, ["C INSERT 0 1\0", "Z I"], what);
    t.equal(await postgres.sql("select count(*) from notes"), "1", "it is done once");
    client.close();
  }
});
