// needs: postgres
/** The postmaster alone is killed, while the server waits for its quorum: no process stays, not even one without a latch. */
import { descendants, isAlive, poll, sendSignal } from "@quorate/common";
import { freezeReceiver, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

test("whoever waits for a lock of a process that has left ends, too", async (t) => {
  const cluster = await threeNodes(t);
  const leader = cluster.node("n1");
  const [watcher, vacuuming, checkpointing] = [
    await leader.connect(),
    await leader.connect(),
    await leader.connect(),
  ];
  const isBefore18 = Number(await leader.value("show server_version_num")) < 180_000;
  const untilSeen = (condition: string) =>
    poll(
      async () => (await watcher.query(`select from pg_stat_activity where ${condition}`)).rowCount === 1,
      { what: condition, timeoutMs: 20_000 },
    );
  const thaw = ["n2", "n3"].map((id) => freezeReceiver(cluster.node(id)));
  t.teardown(async () => {
    for (const each of thaw) {
      each();
    }
  });

  // Its end writes the relation map under a lock, which it keeps until the quorum has the record …
  const vacuum = vacuuming.query("vacuum full pg_shdescription");
  await untilSeen(
    "query like 'vacuum full%' and wait_event = 'QuorumWait' and backend_type = 'client backend'",
  );
  // … and which each new session needs.
  const late = leader.connect();
  // PostgreSQL 17 doesn't list a session that is starting, but it lists the checkpointer, which needs that lock, too.
  const ended = Promise.allSettled([
    vacuum,
    late,
    ...(isBefore18 ? [checkpointing.query("checkpoint")] : []),
  ]);
  await untilSeen("wait_event = 'RelationMapping'");

  const processes = descendants(leader.pid());
  sendSignal(leader.pid(), "SIGKILL");
  await poll(async () => processes.every(({ pid }) => !isAlive(pid)), {
    what: "all processes to end",
    timeoutMs: 15_000,
  });
  for (const { status } of await ended) {
    t.equal(status, "rejected");
  }
});
