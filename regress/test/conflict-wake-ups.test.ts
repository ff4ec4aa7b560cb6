// needs: postgres
/** Replay waits for a reader, and then the quorum comes to need the startup process. Nothing may keep it waiting. */
import { readFileSync } from "node:fs";
import { constants } from "node:os";
import { poll, sendSignal, sleep } from "@quorate/common";
import { expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import type pg from "pg";
import { type Test, test } from "tap";

/** Its timer would wake the startup process once, ten seconds after the start. */
const noOtherTimer = "log_startup_progress_interval = 0";
/** Replay would wait for the reader for ever. */
const settings = [noOtherTimer, "max_standby_streaming_delay = -1", "wal_keep_size = 256MB"];
const ofStartup = "from pg_stat_activity where backend_type = 'startup'";

async function idleReader(server: Server): Promise<pg.Client> {
  await server.untilValue("select to_regclass('t')::text", "t");
  const reader = await server.connect();
  await reader.query("begin; select from t");
  return reader;
}

function hasPendingAlarm(pid: number): boolean {
  const [, mask = "0"] = /^ShdPnd:\s*(\w+)/m.exec(readFileSync(`/proc/${pid}/status`, "utf8")) ?? [];
  return (BigInt(`0x${mask}`) & (1n << BigInt(constants.signals.SIGALRM - 1))) !== 0n;
}

test("a candidate leads although its election and its deadlock timeout wake it at the same time", async (t) => {
  const cluster = await threeNodes(t, majority, [...settings, "deadlock_timeout = 3s"]);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  const reader = await idleReader(n2);
  const startup = Number(await n2.value(`select pid ${ofStartup}`));
  await n1.sql("alter table t add b int");
  await n2.untilValue(`select wait_event ${ofStartup}`, "relation");

  // As on a busy machine, the startup process gets no processor until both have happened.
  sendSignal(startup, "SIGSTOP");
  t.teardown(() => void sendSignal(startup, "SIGCONT"));
  await poll(() => hasPendingAlarm(startup), { what: "the deadlock timeout", timeoutMs: 60_000 });
  await n1.kill9();
  const resume = async (): Promise<void> => {
    await n2.untilStatus("is a candidate", ({ state }) => state === "candidate");
    sendSignal(startup, "SIGCONT");
  };
  await Promise.all([cluster.lead("n2", 3, majority, ["n3"]), resume()]);
  await t.resolves(n2.sql("insert into t values (1, 2)"));
  await t.rejects(reader.query("select 1"), "the reader has been ended");
});

test("a follower that has lagged goes on from the old timeline to the new leader's", async (t) => {
  const cluster = await threeNodes(t, majority, [...settings, "deadlock_timeout = 1h"]);
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  const reader = await idleReader(n3);
  expectOk(await n3.ask({ cmd: "fence", term: 3 }));
  await n1.sql("alter table t add b int");
  // So n3 still receives the old timeline when its replay begins to wait.
  await n1.sql(
    "select count(pg_logical_emit_message(true, '', repeat('x', 1000000))) from generate_series(1, 60)",
  );
  await n1.kill9();
  await n1.start();
  await cluster.lead("n2", 3, majority, ["n1"]);
  await n2.sql("insert into t values (1, 2)");

  await cluster.follow("n3", "n2", 3);
  const end = await n2.value("select pg_current_wal_flush_lsn()");
  await t.resolves(n3.untilValue(`select pg_last_wal_receive_lsn() >= '${end}'`, "t"));
  await reader.end().catch(() => undefined);
});

async function failOverWithStalledClients(t: Test, readsALittle: boolean): Promise<void> {
  const cluster = await threeNodes(t, majority, settings);
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  await n1.sql("create database other");
  const stall = async (server: Server, client: pg.Client) => {
    const { stream } = client.connection;
    stream.pause();
    t.teardown(() => void stream.destroy());
    client.query("select repeat('x', 50000000)").catch(() => undefined);
    await server.untilValue("select count(*) from pg_stat_activity where wait_event = 'ClientWrite'", "1");
    return stream;
  };
  const locking = await stall(n2, await idleReader(n2));
  const unrelated = await stall(n3, await n3.connect());
  await n1.sql("alter table t add b int");
  await n1.sql("drop database other");
  await n2.untilValue(`select wait_event ${ofStartup}`, "relation");
  await n3.untilValue(`select wait_event ${ofStartup}`, "ProcSignalBarrier");
  if (readsALittle) {
    // One client goes on slowly, and the other stops again.
    let turns = 0;
    const timer = setInterval(() => [locking.read(), ++turns < 8 && unrelated.read()], 150);
    t.teardown(() => clearInterval(timer));
  }
  await sleep(1_500);
  t.equal(
    await n3.value(`select wait_event ${ofStartup}`),
    "ProcSignalBarrier",
    "with a leader, a client may stall",
  );

  await n1.kill9();
  await cluster.lead("n2", 3, majority, ["n3"]);
  await t.resolves(n2.sql("insert into t values (1, 2)"));
  const events: string[] =
    (await n2.log()).match(/its client does not read|could not send data|conflict with recovery/g) ?? [];
  t.same(
    events.slice(events.indexOf("its client does not read")).slice(0, 2),
    ["its client does not read", "could not send data"],
    "the connection is closed before an error could be sent in the middle of the row",
  );
}

test("clients that have stopped reading keep neither a candidate nor its follower waiting", (t) =>
  failOverWithStalledClients(t, false));

test("neither do clients that read a large row slowly", (t) => failOverWithStalledClients(t, true));

test("a query that pins a page after the others were cancelled is cancelled too", async (t) => {
  const own = [
    noOtherTimer,
    "max_standby_streaming_delay = 0",
    "hot_standby_feedback = off",
    "autovacuum = off",
  ];
  const cluster = await threeNodes(t, majority, own);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  await n1.sql("create table pinned as select generate_series(1, 5) a");
  await n1.sql("begin; insert into pinned values (6); rollback");
  await n1.sql("insert into pinned values (7)");
  await n2.untilValue("select max(a) from pinned", "7");
  const [first, second] = [await n2.connect(), await n2.connect()];
  const pin = "begin; declare rows cursor for select * from pinned; fetch rows";
  const [{ pid }] = (await first.query("select pg_backend_pid() as pid")).rows;
  await first.query(pin);
  sendSignal(pid, "SIGSTOP");
  t.teardown(() => void sendSignal(pid, "SIGCONT"));
  await n1.sql("vacuum pinned");
  await n1.sql("insert into pinned values (8)");
  await n2.untilValue(`select wait_event ${ofStartup}`, "BufferPin");
  await second.query(pin).catch(() => undefined);
  sendSignal(pid, "SIGCONT");
  await t.resolves(n2.untilValue("select max(a) from pinned", "8"));
});
