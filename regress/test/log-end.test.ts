// needs: postgres
/** What a repair may build on: where a follower's log ends, and who has asked the leader for log that is gone. */
import { open } from "node:fs/promises";
import path from "node:path";
import { poll, sendSignal } from "@quorate/common";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { lsnOf } from "@quorate/lab/servers/dropped-tail.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

const filling = "insert into t select generate_series(1, 20000)";

/** Its startup process stands still as soon as it replays. */
async function holdReplay(server: Server): Promise<() => void> {
  const before = (await server.log()).length;
  await server.launch();
  await poll(async () => (await server.log()).slice(before).includes("redo starts at"), {
    what: "replay to begin",
    timeoutMs: 20_000,
    intervalMs: 1,
  });
  const pid = server.child(/startup/);
  sendSignal(pid, "SIGSTOP");
  return () => sendSignal(pid, "SIGCONT");
}

test("a follower that replays its own log doesn't tell an end that isn't one", async (t) => {
  const cluster = await threeNodes(t, majority, ["checkpoint_timeout = 1h"]);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  await n1.sql(filling);
  const end = (await n1.value("select pg_current_wal_flush_lsn()")) ?? "";
  await n2.untilValue(`select pg_last_wal_replay_lsn() >= '${end}'`, "t");
  await n2.kill9();
  const goOn = await holdReplay(n2);
  await cluster.follow("n2", "n1", 2);
  const replays = await n2.untilStatus("follows", ({ state }) => state === "follower");
  t.match(replays, { flushedLsn: null, position: null, receiver: null });
  t.type(replays.appliedLsn, "string", "only how far it has got");
  goOn();
  const streams = await n2.untilStatus("streams", ({ receiver }) => receiver?.state === "streaming");
  t.type(streams.flushedLsn, "string");
  t.equal(await n1.value(`select '${streams.flushedLsn}'::pg_lsn >= '${end}'`), "t", "it had everything");
  t.same((await n1.status()).refused, []);
});

test("a leader tells whom it has refused log that it has removed", async (t) => {
  const cluster = await threeNodes(t, majority, ["min_wal_size = 32MB", "max_wal_size = 32MB"]);
  const [n1, n3] = [cluster.node("n1"), cluster.node("n3")];
  await n1.configure("wal_keep_size = 0");
  await n1.sql("select pg_reload_conf()");
  await n3.stop();
  const needs = (await n1.value("select pg_walfile_name(pg_current_wal_lsn())")) ?? "";
  await poll(
    async () => {
      await n1.sql(filling);
      await n1.sql("select pg_switch_wal()");
      await n1.sql("checkpoint");
      return (await n1.value(`select count(*) from pg_ls_waldir() where name = '${needs}'`)) === "0";
    },
    { what: `${needs} to be removed`, timeoutMs: 60_000 },
  );
  t.same((await n1.status()).refused, []);
  await n3.start();
  await cluster.follow("n3", "n1", 2);
  const { refused } = await n1.untilStatus("refuses", (status) => status.refused.length > 0);
  t.match(refused, [{ node: "n3" }]);
  t.equal(refused.length, 1, "n2 streams");
});

test("a fence tells if damaged WAL ends before what the data files show to be committed", async (t) => {
  const cluster = await threeNodes(t, majority, ["checkpoint_timeout = 1h", "shared_buffers = 1MB"]);
  const n1 = cluster.node("n1");
  await n1.sql("checkpoint");
  await n1.sql(filling);
  const [[segment, offset, damagedAt] = []] = await n1.sql(
    "select f.*, l from pg_current_wal_flush_lsn() l, pg_walfile_name_offset(l) f",
  );
  // The small cache makes the server write pages that this WAL has changed.
  await n1.sql("insert into t select generate_series(20001, 100000)");
  await n1.kill9();
  const fence = async (term: number) => {
    await n1.launch();
    return await poll(
      async () => {
        const answer = await n1.ask({ cmd: "fence", term }).catch(() => undefined);
        return answer?.ok === true && answer.position ? answer : undefined;
      },
      { what: "the end of the log", timeoutMs: 60_000 },
    );
  };
  t.notOk("lostUpTo" in (await fence(3)), "control: the log is whole");
  await n1.kill9();
  await using file = await open(path.join(n1.data, "pg_wal", segment ?? ""), "r+");
  await file.write("DAMAGED!".repeat(8), Number(offset));
  const { position, lostUpTo } = await fence(4);
  t.ok(lsnOf(position?.lsn) <= lsnOf(damagedAt));
  t.ok(lsnOf(lostUpTo?.lsn) > lsnOf(damagedAt));
  t.equal(lostUpTo?.term, 2);
});
