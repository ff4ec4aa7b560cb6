// needs: postgres
/**
 * Everything of a cluster is on one small disk, which is full for a while. No program ends because of its log, the
 * status says what is wrong, and the node continues by itself when there is room again.
 */
import { execFile, spawnSync } from "node:child_process";
import {
  appendFileSync,
  chmodSync,
  existsSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  statfsSync,
  statSync,
  symlinkSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { promisify } from "node:util";
import { codeOf, freePortRange, poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { livePid } from "@quorate/control/providers/local/processes.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { makeDisk } from "@quorate/lab/servers/disk.ts";
import t, { type Test } from "tap";

const diskBytes = 700 * 2 ** 20;
const limits = { timeoutMs: 120_000, intervalMs: 250 };

async function onSmallDisk(test: Test): Promise<TestCluster> {
  const parent = mkdtempSync(path.join(tmpdir(), "quorate-full-"));
  chmodSync(parent, 0o755);
  const disk = await makeDisk(parent, "all", diskBytes);
  const options = { asMachines: false, nodes: 1, zones: "a", gateway: true };
  const cluster = TestCluster.at(path.join(disk.directory, "cluster"), await freePortRange(), options);
  test.teardown(async () => {
    if (!test.passing()) {
      test.comment(await cluster.story());
    }
    await cluster.clean();
    await disk.dispose();
    rmSync(parent, { recursive: true, force: true });
  });
  await cluster.up();
  return cluster;
}

function appendUntilFull(file: string): void {
  try {
    for (;;) {
      appendFileSync(file, "\n".repeat(1_000));
    }
  } catch (error) {
    if (codeOf(error) !== "ENOSPC") {
      throw error;
    }
  }
}

/** These tests are about a disk that is full although n1 has given up its reserve. */
async function useUpReserve(dir: string): Promise<void> {
  const reserve = path.join(paths.node(dir, "n1"), "reserve");
  const isTaken = (): boolean =>
    (statSync(path.join(reserve, "space"), { throwIfNoEntry: false })?.size ?? 0) > 0;
  await poll(isTaken, { what: "the reserve", ...limits });
  rmSync(reserve, { recursive: true });
}

/** To the last byte, also of the logs' last blocks. Returns what makes room again. */
async function fill({ dir }: TestCluster): Promise<() => void> {
  const ballast = path.join(dir, "..", "ballast");
  const crumbs = `${ballast}.crumbs`;
  await useUpReserve(dir);
  const { bavail, bsize } = statfsSync(dir);
  await promisify(execFile)("fallocate", ["-l", String((bavail - 64) * bsize), ballast]);
  for (const file of [crumbs, ...Object.values(logsOf(dir))]) {
    appendUntilFull(file);
  }
  // Postgres frees a few blocks whenever it ends.
  const refill = setInterval(() => existsSync(crumbs) && appendUntilFull(crumbs), 20).unref();
  return () => {
    clearInterval(refill);
    rmSync(ballast);
    rmSync(crumbs);
  };
}

const logsOf = (dir: string) => ({
  supervisor: paths.supervisorLog(dir),
  sidecar: paths.sidecarLog(dir, "n1"),
  orchestrator: paths.orchestratorLog(dir, "o1"),
  gateway: paths.gatewayLog(dir, "g1"),
});

type Period = { readonly from: string; readonly to: string };

/** Its lines from that time are there, as soon as there is room. */
async function hasLinesOf({ from, to }: Period, { dir }: TestCluster, log: keyof ReturnType<typeof logsOf>) {
  const isFromThen = (line: string): boolean => {
    const time = /"time":"([^"]+)"/.exec(line)?.[1] ?? "";
    return time > from && time < to;
  };
  await poll(() => readFileSync(logsOf(dir)[log], "utf8").split("\n").some(isFromThen), {
    what: `the log of the ${log} to have what it lacked`,
    timeoutMs: 20_000,
  });
}

const now = (): string => new Date().toISOString();

function programs({ dir }: TestCluster): Record<string, number | undefined> {
  return {
    supervisor: livePid(paths.supervisorPid(dir)),
    sidecar: livePid(paths.sidecarPid(dir, "n1")),
    orchestrator: livePid(paths.orchestratorPid(dir, "o1")),
    gateway: livePid(paths.gatewayPid(dir, "g1")),
  };
}

const write = (cluster: TestCluster, what: string): Promise<unknown> =>
  withClient(cluster.url("n1"), (client) => client.query("insert into written values ($1)", [what]));

/** Until Postgres needs a new file for it. */
async function writeWalUntilItEnds(cluster: TestCluster): Promise<void> {
  await withClient(cluster.superuser("n1"), async (client) => {
    const loop =
      "select pg_logical_emit_message(false, 'test', repeat('x', 1000000)) from generate_series(1, 16)";
    for (let megabytes = 0; megabytes < 2 * (diskBytes >> 20); megabytes += 16) {
      await client.query(loop);
    }
  }).catch(() => undefined);
}

t.test("a full disk ends Postgres, and nothing else; with room it continues", async (test) => {
  const cluster = await onSmallDisk(test);
  await withClient(cluster.url("n1"), (client) => client.query("create table written (what text)"));
  await write(cluster, "before");
  const before = programs(cluster);
  test.notOk(Object.values(before).includes(undefined), "all programs run");

  let makeRoom = await fill(cluster);
  let from = now();
  await writeWalUntilItEnds(cluster);
  await cluster.waitForPicture(
    "Postgres to end, and to try in vain",
    ({ nodes }) => nodes[0]?.postgres === "failed" && nodes[0].diskFull !== null,
    limits,
  );
  const { stdout } = await quorate("status", "--dir", cluster.dir);
  test.match(stdout, /DISK FULL: n1 has no room in \S+\/nodes\/n1\/data\./);
  const refused = await quorate("node", "stop", "n1", "--dir", cluster.dir);
  test.not(refused.code, 0);
  test.match(refused.stderr, /nothing was changed, because the node can't write it down: ENOSPC/);
  test.same(programs(cluster), before, "the same programs as before");

  let full = { from, to: now() };
  makeRoom();
  await cluster.waitUntilWhole(120_000);
  await write(cluster, "after");
  test.same(programs(cluster), before);
  await hasLinesOf(full, cluster, "sidecar");
  await hasLinesOf(full, cluster, "orchestrator");

  makeRoom = await fill(cluster);
  from = now();
  cluster.killSidecar("n1");
  await cluster.waitForPicture(
    "a node whose sidecar can't start",
    ({ nodes }) => nodes[0]?.problem !== null && nodes[0]?.diskFull !== null,
    limits,
  );
  full = { from, to: now() };
  makeRoom();
  await cluster.waitUntilWhole(120_000);
  test.equal(programs(cluster)["supervisor"], before["supervisor"]);
  await hasLinesOf(full, cluster, "supervisor");
  await done(test, cluster, "status");
  const { rows } = await withClient(cluster.url("n1"), (client) => client.query("select what from written"));
  test.same(rows, [{ what: "before" }, { what: "after" }]);
});

/** Moves a node's directory to a small disk of its own. */
async function withOwnDisk(test: Test, cluster: TestCluster, id: string): Promise<string> {
  const parent = mkdtempSync(path.join(tmpdir(), "quorate-own-"));
  chmodSync(parent, 0o755);
  const disk = await makeDisk(parent, id, diskBytes);
  test.teardown(async () => {
    await cluster.clean();
    await disk.dispose();
    rmSync(parent, { recursive: true, force: true });
  });
  await cluster.down();
  const node = paths.node(cluster.dir, id);
  await promisify(execFile)("cp", ["-a", `${node}/.`, disk.directory]);
  await disk.sync(); // or the node would wait for the copy to be written, and its disk would seem to hang
  renameSync(node, `${node}.before`);
  symlinkSync(disk.directory, node);
  await cluster.up();
  await cluster.waitUntilWhole();
  return disk.directory;
}

t.test("only the leader's disk is full: a node with room takes over by itself", async (test) => {
  const cluster = await TestCluster.start(test, { asMachines: false });
  const disk = await withOwnDisk(test, cluster, "n1");
  if ((await cluster.leader()) !== "n1") {
    await done(test, cluster, "switchover", "--to", "n1");
  }
  await withClient(cluster.url("n1"), (client) => client.query("create table written (what text)"));
  await useUpReserve(cluster.dir);
  const ballast = path.join(disk, "ballast");
  appendFileSync(ballast, "");
  // The node may free some room, such as old WAL, before it has seen that the disk is full.
  const refill = setInterval(() => {
    const { bavail, bsize } = statfsSync(disk);
    const spareBytes = bavail * bsize - 2 ** 20;
    if (spareBytes > 0) {
      spawnSync("fallocate", ["-l", String(statSync(ballast).size + spareBytes), ballast]);
    }
  }, 20);
  const { stdout } = await cluster
    .waitForPicture("the full disk to be seen", ({ nodes }) => nodes[0]?.diskFull !== null, limits)
    .then(() => quorate("status", "--dir", cluster.dir))
    .finally(() => clearInterval(refill));
  test.match(
    stdout,
    /^DISK FULL: n1 .*\n {2}n1 leads, so WRITES FAIL\. n2 has room: "quorate switchover --to n2"/,
  );
  const next = await cluster.waitForLeader((id) => id !== "n1", 120_000);
  await withClient(cluster.url(next), (client) => client.query("insert into written values ('with room')"));
  const events = (await quorate("events", "--lines", "1000", "--dir", cluster.dir)).stdout;
  test.match(
    events,
    /ok .* leader_disk_full: the disk of n1, leader of term \d+, is full; n\d has room → n\d leads/,
  );
  rmSync(ballast);
  await cluster.waitUntilWhole(120_000);
  test.equal(await cluster.leader(), next, "and keeps the leadership");
  const pointed = (await quorate("events", "--lines", "1000", "--dir", cluster.dir)).stdout.match(
    /node_not_streaming: n1 .* told n1 to follow/g,
  );
  test.ok((pointed?.length ?? 0) < 10, `${pointed?.length ?? 0} events about n1, which had no room`);
});
