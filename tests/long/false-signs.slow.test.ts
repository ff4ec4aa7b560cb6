// needs: postgres, other-majors
// timeout: 25 minutes
/** Automatic repairs don't act where they would cure nothing, and elections don't stall on a node that can't help. */
import { isAlive, poll } from "@quorate/common";
import { failedChecks } from "@quorate/consensus";
import { hasBusierDisk } from "@quorate/consensus/disk-speed.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { ControlConnection } from "@quorate/sidecar/control-client.ts";
import { type ControlStatus, statusResultSchema } from "@quorate/sidecar/control-protocol.ts";
import t, { type Test } from "tap";
import { healAll } from "../../test-tools/torture/src/fault.ts";
import { hangDiskAndSidecar } from "../../test-tools/torture/src/storage-faults.ts";
import { leaveFree, mb, sqlAt, untilItWorks } from "../lib/filling.ts";
import { LabWriter, limits } from "../lib/lab-writer.ts";
import { removeBallast } from "../lib/shortages.ts";
import { removeSharedMemoryFiles } from "../lib/useless-server.ts";

const skip = (await whyNoLab()) ?? false;
/** A leader that gives way does so after 15 s. */
const longHangMs = 22_000;

async function rolesIn(lab: LabCluster) {
  const { leader, term } = await lab.waitUntilWhole(limits.timeoutMs);
  const [one = "", other = ""] = lab.ids.filter((id) => id !== leader);
  return { leader: leader ?? "", one, other, term };
}

async function run(test: Test, lab: LabCluster, line: string): Promise<string> {
  const ran = await quorate(...line.split(" "), "--dir", paths.node(lab.open.dir, "n1"));
  test.match(ran, { code: 0 }, line);
  test.comment(ran.stdout);
  return ran.stdout;
}

/** Asks Postgres itself, because its sidecar may hang. It fails if Postgres ends meanwhile. */
async function untilPostgres(lab: LabCluster, id: string, holds: (status: ControlStatus) => boolean) {
  const control = await ControlConnection.open(lab.controlSocket(id), { status: () => {}, end: () => {} });
  const look = async (): Promise<boolean> => {
    const answer = await control.request({ cmd: "status" }, statusResultSchema, limits);
    if (!answer.ok) {
      throw new Error(`Postgres of ${id}: ${answer.message}`);
    }
    return holds(answer.value.status);
  };
  await poll(look, { what: `${holds} on ${id}`, ...limits }).finally(() => control.close());
}

/** The old leader has the longest log, `one` has the shortest, and no node can open a connection to the old leader. */
async function failOverFromUselessLeader(
  test: Test,
  lab: LabCluster,
  lacksFiles: boolean,
  attemptsLeft = 5,
): Promise<void> {
  const { leader, one, other, term } = await rolesIn(lab);
  const logLength = lab.sidecarLog(leader).length;
  const said = await withClient(lab.superuser(leader), async (client) => {
    const { rows } = await client.query("select application_name as node, pid from pg_stat_replication");
    if (lacksFiles) {
      removeSharedMemoryFiles(lab.postmaster(leader));
      const hasFailed = async () =>
        (await lab.picture()).nodes.some((node) => node.id === leader && failedChecks(node).length > 0);
      await poll(hasFailed, { what: "the leader's check to fail", ...limits });
    }
    // Without its shared memory files, a server may still accept connections for replication.
    lab.signal([lab.postmaster(leader)], "SIGSTOP");
    for (const id of [one, other]) {
      const pids = rows.filter(({ node }) => node === id).map(({ pid }) => pid);
      lab.signal(pids, "SIGTERM");
      await poll(() => !pids.some((pid) => isAlive(pid)), { what: `the stream to ${id} to end`, ...limits });
      // The second of these never gets its quorum.
      const written = client.query("select pg_logical_emit_message(true, 'test', repeat('x', 1000))");
      await (id === one ? written : void written.catch(() => undefined));
    }
    const allDiffer = async (): Promise<boolean> => {
      const { nodes } = await lab.picture();
      const ends = new Set(nodes.map(({ flushedLsn }) => flushedLsn));
      return ends.size === 3;
    };
    await poll(allDiffer, { what: "three logs of different lengths", ...limits });
    return run(test, lab, `failover --to ${one}`);
  });
  const after = await rolesIn(lab);
  test.equal(after.leader, one);
  test.ok(after.term <= term + 3, `term ${after.term} follows term ${term}`);
  const passedOver = `newest log on ${other}; candidate ${one}; ${leader} may be unable to serve a fetch`;
  // No source has to be passed over if the old leader answers too late to be recruited, or if its sidecar restarts it
  // during the fetch. Both are correct failovers, but not the one that this case is about.
  const wasLate = /recruited n\d, n\d;/.test(said);
  const wasRestarted = lab.sidecarLog(leader).includes("because it accepts no new session", logLength);
  if (!said.includes(passedOver) && (wasLate || wasRestarted) && attemptsLeft > 1) {
    await failOverFromUselessLeader(test, lab, lacksFiles, attemptsLeft - 1);
  } else {
    test.match(said, passedOver);
  }
}

t.test("false signs", { skip, timeout: 1_200_000 }, async (test) => {
  const lab = await LabCluster.start(test, { asMachines: true, strain: true });
  const writer = await LabWriter.start(test, lab);
  const goesOn = async (test: Test): Promise<void> => {
    await writer.writes(test, "afterwards");
    await lab.waitUntilWhole(limits.timeoutMs);
    await writer.hasLostNothing(test);
  };
  await run(test, lab, "leader pause-failover 1h");

  await test.test("a large sort shows as the leader's own load", async (test) => {
    const { leader, one } = await rolesIn(lab);
    const sort = "select repeat('x', 1500) as t from generate_series(1, 300000) n order by -n";
    await sqlAt(lab.url(leader))(`select count(t) from (${sort}) sorted`);
    const isBusier = async (): Promise<boolean> => {
      const { nodes } = await lab.picture();
      const [own = {}, other = {}] = [leader, one].map((id) => nodes.find((node) => node.id === id));
      return hasBusierDisk(own, other);
    };
    await test.resolves(poll(isBusier, { what: "the leader's disk to count as busy", ...limits }));
  });

  await test.test("the leader's disk and sidecar hang while failover is paused", async (test) => {
    const { leader, term } = await rolesIn(lab);
    await untilPostgres(lab, leader, ({ failoverPausedMs = 0 }) => failoverPausedMs > 0);
    const heal = await hangDiskAndSidecar(lab, leader);
    await untilPostgres(lab, leader, ({ walWriteAgeMs }) => walWriteAgeMs > longHangMs).finally(heal);
    await goesOn(test);
    test.match(await rolesIn(lab), { leader, term }, "it leads the same term");
  });

  for (const lacksFiles of [true, false]) {
    const trouble = lacksFiles ? "has lost its shared memory" : "is stopped";
    await test.test(`a failover from a leader whose postmaster ${trouble}`, async (test) => {
      await failOverFromUselessLeader(test, lab, lacksFiles);
      await goesOn(test);
    });
  }
  await run(test, lab, "leader resume-failover");

  await test.test("all disks hang, and then only the leader's", async (test) => {
    const { leader, one, other } = await rolesIn(lab);
    await untilPostgres(lab, leader, ({ failoverPausedMs }) => failoverPausedMs === 0);
    // The leader's comes first, so that the followers get nothing to write.
    const healLeader = await hangDiskAndSidecar(lab, leader);
    try {
      const heal = healAll(await lab.freezeDisk(one), await hangDiskAndSidecar(lab, other));
      await untilPostgres(lab, leader, ({ walWriteAgeMs }) => walWriteAgeMs > longHangMs).finally(heal);
      test.pass("the leader's Postgres keeps running");
      await writer.writes(test, "when the followers' disks answer again");
    } finally {
      await healLeader();
    }
    await goesOn(test);
  });

  await test.test("a nearly full follower is elected, and the other one lags", async (test) => {
    const { leader, one: tight, other: away } = await rolesIn(lab);
    const [onLeader, onTight] = [sqlAt(lab.superuser(leader)), sqlAt(lab.superuser(tight))];
    const powerOnAway = await lab.powerOff(away);
    await leaveFree(paths.node(lab.open.dir, tight), 220 * mb);
    await untilItWorks(
      onTight,
      "select 1 / count(*) from pg_settings where name = 'max_wal_size' and setting::int < 96",
    );
    for (let segment = 0; segment < 4; segment++) {
      await onLeader("select pg_logical_emit_message(true, 'test', 'x'); select pg_switch_wal()");
    }
    await onLeader("checkpoint");
    // The leader refuses this until the follower has replayed those segments, because they count against its room.
    await untilItWorks(onLeader, "create table after_checkpoint ()");
    await untilItWorks(onTight, "select from after_checkpoint");
    await onTight("checkpoint");
    const powerOnLeader = await lab.powerOff(leader);
    await powerOnAway();
    await writer.writes(test, "without the old leader");
    await removeBallast(paths.node(lab.open.dir, tight));
    await powerOnLeader();
    await goesOn(test);
  });
});

t.teardown(() => setTimeout(() => process.exit(), 500).unref());
