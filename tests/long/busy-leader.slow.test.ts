// needs: postgres
/** A leader that is only busy stays the leader: with a saturated disk, in a connection storm, and under a CPU limit. */
import { existsSync, mkdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { cgroupsOf, removeCgroups } from "@quorate/lab/kubernetes/cgroups.ts";
import t, { type Test } from "tap";
import { LabWriter, limits } from "../lib/lab-writer.ts";

const groupName = `quorate-busy-${process.pid}`;
const groupOf = (controller: string): string =>
  cgroupsOf(groupName).find(({ controllers }) => controllers.split(",").includes(controller))?.directory ??
  "";
const [disk, processor] = [groupOf("blkio"), groupOf("cpu")];
const skip = (await whyNoLab()) ?? (disk === "" || processor === "" ? "needs cgroup v1" : false);

const diskBytesPerSecond = 12 * 2 ** 20;
/** A failed check of sessions would replace the leader within this time. */
const loadMs = 35_000;

/** Processes that these start later are members, too. */
function join(group: string, pids: readonly (number | string)[]): void {
  for (const pid of pids) {
    try {
      writeFileSync(`${group}/cgroup.procs`, String(pid));
    } catch {
      // A session has ended meanwhile.
    }
  }
}

async function within(group: string, lab: LabCluster, id: string, work: () => Promise<unknown>) {
  join(group, [lab.pid(id), lab.postmaster(id), ...lab.postgresPids(id)]);
  try {
    await work();
  } finally {
    join(`${group}/..`, readFileSync(`${group}/cgroup.procs`, "utf8").split("\n").filter(Boolean));
  }
}

/** Each client repeats its work until the time is over. Returns the messages of the errors, with their counts. */
async function crowd(clients: number, work: () => Promise<unknown>): Promise<Record<string, number>> {
  const outcomes: Record<string, number> = {};
  const untilMs = performance.now() + loadMs;
  const client = async (): Promise<void> => {
    while (performance.now() < untilMs) {
      const outcome = await work().then(
        () => "done",
        (error: Error) => delay(100, error.message),
      );
      outcomes[outcome] = (outcomes[outcome] ?? 0) + 1;
    }
  };
  await Promise.all(Array.from({ length: clients }, client));
  return outcomes;
}

t.test("a busy leader", { skip, timeout: 900_000 }, async (test) => {
  test.teardown(() => removeCgroups(groupName));
  for (const group of [disk, processor].filter((each) => !existsSync(each))) {
    mkdirSync(group);
  }
  const lab = await LabCluster.start(test, { asMachines: true, strain: true });
  const writer = await LabWriter.start(test, lab);

  const stays = (name: string, load: (test: Test, leader: string) => Promise<void>) =>
    test.test(name, async (test) => {
      const before = await lab.waitUntilWhole(limits.timeoutMs);
      await test.resolves(load(test, before.leader ?? ""));
      await writer.writes(test, "afterwards");
      const { leader, term } = await lab.waitUntilWhole(limits.timeoutMs);
      const changes = lab.ids.flatMap((id) => lab.sidecarLog(id).match(/changing the leader: [^"]*/g) ?? []);
      test.same({ leader, term }, { leader: before.leader, term: before.term }, `no failover: ${changes}`);
    });

  await stays("bulk work saturates its disk", async (test, leader) => {
    const { dev } = statSync(paths.node(lab.open.dir, leader));
    const device = `${(dev >> 8) & 0xfff}:${(dev & 0xff) | ((dev >> 12) & 0xfff00)}`;
    writeFileSync(`${disk}/blkio.throttle.write_bps_device`, `${device} ${diskBytesPerSecond}`);
    await within(disk, lab, leader, () =>
      withClient(lab.superuser(leader), async (client) => {
        for (const statement of [
          "create table bulk (line text)",
          "copy bulk from program 'seq -f %0400.0f 200000'",
          "checkpoint",
          'create index on bulk (line collate "C")',
          "vacuum full bulk",
          "drop table bulk",
        ]) {
          const beganMs = performance.now();
          await client.query(statement);
          test.comment(`${statement}: ${Math.round(performance.now() - beganMs)} ms`);
        }
      }),
    );
  });

  const limit = (share: number): void => writeFileSync(`${processor}/cpu.cfs_quota_us`, `${share * 100_000}`);

  await stays("its statements use up a CPU limit", async (test, leader) => {
    limit(0.2);
    const spin = "select count(*) from (select generate_series(1, 300000)) numbers";
    await within(processor, lab, leader, async () => {
      const outcomes = await crowd(40, () => withClient(lab.url(leader), (client) => client.query(spin)));
      test.ok(outcomes["done"], JSON.stringify(outcomes));
    });
    test.match(readFileSync(`${processor}/cpu.stat`, "utf8"), /nr_throttled [1-9]/, "the limit was reached");
  });

  await stays("a connection storm", async (test, leader) => {
    // The limit makes the storm too large for the leader without using up the host.
    limit(0.3);
    await within(processor, lab, leader, async () => {
      const visit = () => withClient(lab.url(leader), (client) => client.query("select pg_sleep(2)"));
      const outcomes = await crowd(600, visit);
      const turnedAway = /too many clients|slots are reserved|timeout expired/;
      test.match(Object.keys(outcomes).join(), turnedAway, `it is too much: ${JSON.stringify(outcomes)}`);
    });
  });

  await writer.hasLostNothing(test);
});
