// needs: postgres
/** A write that was cut short while it ran is repeated only if it can't have done anything outside of its database. */
import { codeOf, poll } from "@quorate/common";
import { expectOk } from "@quorate/lab/servers/cluster.ts";
import t from "tap";
import type { Connection } from "../src/backend/connection.ts";
import type { Holder } from "../src/backend/holder.ts";
import type { SettableLeaderSource } from "../src/route/leader-source.ts";
import { startShards } from "./lib/shards.ts";

const { gateway, servers, client } = await startShards(t, { config: { pool: { size: 1 } } });
const [home] = servers as [(typeof servers)[0]];
const leaders = gateway.worker.options.leaders as SettableLeaderSource;
const tables = `create table t (id int primary key, n int); insert into t values (1, 0);
  create function waits() returns trigger language plpgsql as 'begin perform pg_advisory_xact_lock(1); return new; end';
  create trigger waits before update on t for each row execute function waits()`;
const clients = {
  postgres: await client({ user: "postgres", database: "postgres" }),
  app: await client(),
};
await clients.postgres.query(`create extension amcheck; ${tables}`);
await clients.app.query(tables.replace("insert into", "select quorate.shard_table('t', 'id'); insert into"));

const write = "update t set n = n + 1 where id = 1";
const waiter = "select pid from pg_locks where locktype = 'advisory' and not granted";
const nextTerm = () => {
  const { leader } = leaders.view;
  leaders.set({ ...leaders.view, holding: false, leader: leader && { ...leader, term: leader.term + 1 } });
};

const connectionOf = (pid: number) =>
  [...gateway.worker.pools.values()]
    .flatMap((pool) => [...pool.servers])
    .find(({ login }) => login.processId === pid) as Connection;

/** Returns what the client was told, and how much the write has added. */
async function cutShort(
  database: keyof typeof clients,
  inBlock: boolean,
  how: "waited for" | "taken back" | "stopped" | "lost",
) {
  const [writer, admin] = [clients[database], await home.connect("", database)];
  const count = async () => Number((await writer.query("select n from t where id = 1")).rows[0].n);
  const send = async () => {
    await (inBlock && writer.query("begin"));
    const told = await writer.query(write).then(() => "ok", codeOf);
    await (inBlock && writer.query("commit"));
    return told;
  };
  // From the third time on, a sharded session sends BEGIN together with the write.
  for (let warm = 0; warm < 3; warm++) {
    await send();
  }
  const had = await count();
  await admin.query("select pg_advisory_lock(1)");
  const told = send();
  const waiters = async () => (await admin.query(waiter)).rows.map(({ pid }) => pid);
  await poll(async () => (await waiters()).length === 1, { what: "the write", timeoutMs: 60_000 });
  const [pid] = await waiters();
  const busy = connectionOf(pid);
  if (how === "waited for") {
    const holder = busy.holder as Holder;
    const tries = t.capture(holder, "takeBack", holder.takeBack);
    leaders.set({ ...leaders.view, holding: true });
    await poll(() => tries().length > 0, { what: "a try to take it back", timeoutMs: 60_000 });
    tries.restore();
    if (!busy.cancels.takesBack) {
      await admin.query("select pg_advisory_unlock(1)");
      await told; // The leader changes only after the whole transaction.
    }
  } else if (how === "taken back") {
    // Only a leader that doesn't say what it holds has its running writes cancelled.
    const ticket = t.intercept(busy.login, "ticket", { value: undefined, configurable: true });
    leaders.set({ ...leaders.view, holding: true });
    await poll(async () => !(await waiters()).includes(pid), { what: "its cancellation", timeoutMs: 60_000 });
    ticket.restore();
  } else {
    if (how === "lost") {
      gateway.worker.options.transport.turn(() => busy.lose("the test has cut it"));
    }
    await admin.query("select pg_terminate_backend($1)", [pid]);
  }
  await poll(async () => !(await waiters()).includes(pid), { what: "its end", timeoutMs: 60_000 });
  nextTerm();
  await admin.end();
  return [await told, (await count()) - had];
}

const cases = [
  ["postgres", false, "taken back"],
  ["postgres", false, "stopped"],
  ["app", false, "taken back"],
  ["app", true, "taken back"],
  ["app", true, "lost"],
] as const;

t.test("without a way to act outside, it is repeated", async (t) => {
  for (const [database, inBlock, how] of cases) {
    t.same(await cutShort(database, inBlock, how), ["ok", 1], `${database}, ${inBlock}, ${how}`);
  }
});

t.test("with one, the client is told that it was rolled back", async (t) => {
  for (const each of Object.values(clients)) {
    await each.query("create function acts() returns bool language sql as 'select pg_cancel_backend(0)'");
  }
  for (const [database, inBlock, how] of cases) {
    t.same(await cutShort(database, inBlock, how), ["40001", 0], `${database}, ${inBlock}, ${how}`);
  }
});

t.test("but a planned change of the leader lets a running write finish", async (t) => {
  for (const [database, inBlock] of cases.filter(([, , how]) => how === "taken back")) {
    t.same(await cutShort(database, inBlock, "waited for"), ["ok", 1], `${database}, ${inBlock}`);
  }
});

t.test("with a foreign table, whose server commits first, the outcome is unknown", async (t) => {
  await clients.postgres.query(`create foreign data wrapper w; create server s foreign data wrapper w;
    create foreign table remote (a int) server s`);
  for (const how of ["taken back", "stopped"] as const) {
    t.same(await cutShort("postgres", false, how), ["08007", 0], how);
  }
});

t.test("a function that only notifies on a shard leaves a receipt, so that it isn't repeated", async (t) => {
  await clients.app.query(
    "create function wake() returns void language plpgsql as $$ begin perform pg_notify('c', ''); end $$",
  );
  const wal = "pg_read_binary_file('pg_wal/' || pg_walfile_name(pg_current_wal_insert_lsn()))";
  const hasReceipt = async (text: string) => {
    await home.sql("select pg_switch_wal(); create table flushed (); drop table flushed");
    await clients.app.query(text);
    await home.sql("checkpoint");
    return home.value(`select (position('qrcp' in ${wal}) > 0)::text`);
  };
  t.same([await hasReceipt("select 1"), await hasReceipt("select wake()")], ["false", "true"]);
});

t.test("a write that was only held is still repeated", async (t) => {
  const admin = await home.connect("", "postgres");
  await admin.query("set quorate.control = on");
  const quiesce = async (on: boolean) =>
    expectOk(await (await home.control()).request({ cmd: "quiesce", on, timeoutMs: 120_000 }));

  /** Returns what the client was told, or false if a query of the gateway has taken the pool's only connection first. */
  async function takeBackHeld(database: keyof typeof clients, inBlock: boolean, isEnded = false) {
    const writer = clients[database];
    const sql = "select query from pg_stat_activity where wait_event = 'QuorateQuiesce' and datname = $1";
    const held = async (): Promise<string[]> =>
      (await admin.query(sql, [database])).rows.map((row) => row.query);
    const holdsWrite = async () => (await held()).some((text) => /^(update t|begin$)/i.test(text));
    await writer.query(write); // Now the connection has this client's settings.
    await (inBlock && writer.query("begin"));
    await quiesce(true);
    const told = writer.query(write).then(() => "ok", codeOf);
    await poll(async () => (await held()).length > 0, { what: "a held query", timeoutMs: 60_000 });
    const isHeld = await holdsWrite();
    if (isHeld) {
      if (isEnded) {
        await admin.query(sql.replace("query", "pg_terminate_backend(pid, 60000)"), [database]);
      }
      leaders.set({ ...leaders.view, holding: true });
      await poll(async () => !(await holdsWrite()), { what: "it to be taken back", timeoutMs: 60_000 });
    }
    await quiesce(false);
    if (isHeld) {
      nextTerm();
    }
    const answer = await told;
    await (inBlock && writer.query("commit"));
    return isHeld && answer;
  }

  const limits = { what: "a write that is held", timeoutMs: 120_000 };
  t.equal(await poll(() => takeBackHeld("postgres", false), limits), "ok");
  t.equal(await poll(() => takeBackHeld("app", true), limits), "ok", "with shards");
  t.equal(await poll(() => takeBackHeld("postgres", false, true), limits), "ok", "if the leader ends it");

  // The procedure's first transaction is under way when the leader begins to hold, and its second one is held.
  await clients.postgres.query(`create procedure twice() language plpgsql as $$ begin
    perform pg_advisory_xact_lock(1); rollback; update t set n = n + 1; end $$`);
  const until = (what: string, sql: string) =>
    poll(async () => (await admin.query(sql)).rows[0]?.pid, { what, timeoutMs: 60_000 });
  await admin.query("create extension if not exists quorate; select pg_advisory_lock(1)");
  const told = clients.postgres.query("call twice()").then(() => "ok", codeOf);
  const pid = await until("the procedure", waiter);
  const drained = quiesce(true);
  await until("the closed gate", "select 1 as pid from quorate.status() where quiesced");
  await admin.query("select pg_advisory_unlock(1)");
  await drained;
  await until(
    "its hold",
    `select pid from pg_stat_activity where wait_event = 'QuorateQuiesce' and pid = ${pid}`,
  );
  await admin.query("select pg_terminate_backend($1, 60000)", [pid]);
  await quiesce(false);
  nextTerm();
  t.equal(await told, "08007", "but not a procedure that has run before it was held");
  await admin.end();
});
