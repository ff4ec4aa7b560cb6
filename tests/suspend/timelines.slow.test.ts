// needs: postgres, other-majors
// timeout: 120 minutes
/** A cluster that has woken thousands of times. Its history is forged. */
import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import { historyFileName, timelineOf } from "@quorate/backup/wal-archive.ts";
import { coordinatorId, term } from "@quorate/consensus";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { restored, waitForBackups } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { askOnce, suspendWhole } from "@quorate/lab/clusters/sleeper.ts";
import { connectSidecar } from "@quorate/proto";
import t, { type Test } from "tap";

const walOf = ({ dir }: TestCluster, id: string): string => path.join(paths.node(dir, id), "data/pg_wal");

/** Returns each name once, because a file that is being archived has a second entry below pg_wal. */
function historiesIn(dir: string): string[] {
  const names = readdirSync(dir, { recursive: true, encoding: "utf8" })
    .filter((name) => /[0-9A-F]{8}\.history$/.test(name))
    .map((name) => path.basename(name));
  return [...new Set(names)].sort();
}

/** Returns how long each one took, in order. */
async function wakes(cluster: TestCluster, count: number): Promise<number[]> {
  const timesMs: number[] = [];
  while (timesMs.length < count) {
    await suspendWhole(cluster);
    const startedMs = performance.now();
    await askOnce(cluster, "insert into kept default values");
    timesMs.push(Math.round(performance.now() - startedMs));
  }
  return timesMs.sort((a, b) => a - b);
}

/** In steps: nodes refuse a jump that looks like a recovery's. */
async function skipTo(cluster: TestCluster, wanted: number): Promise<void> {
  await cluster.waitUntilWhole();
  const next = Math.min(wanted, ((await cluster.picture()).term ?? 0) + 24_000);
  const client = connectSidecar(grpcAddress(cluster.node(await cluster.leader())));
  await client.recruit({ term: term(next), coordinator: coordinatorId("forger"), reason: "to skip terms" });
  client.close();
  await cluster.waitForPicture(
    "a later term",
    ({ nodes }) => nodes.every((node) => (node.promisedTerm ?? 0) > next),
    { timeoutMs: 60_000 },
  );
  if (next < wanted) {
    await skipTo(cluster, wanted);
  }
}

/** The cluster skips to that term. Then the skipped terms become empty timelines in its newest history. */
async function age(cluster: TestCluster, terms: number): Promise<void> {
  await skipTo(cluster, terms);
  await wakes(cluster, 1);
  await suspendWhole(cluster);
  for (const wal of cluster.ids.map((id) => walOf(cluster, id))) {
    const file = path.join(wal, historiesIn(wal).at(-1) ?? "");
    const lines = readFileSync(file, "utf8").split("\n").filter(Boolean);
    const filled = lines.flatMap((line, at) => {
      const id = Number.parseInt(line, 10);
      const length = Number.parseInt(lines[at + 1] ?? `${id + 1}`, 10) - id;
      return Array.from({ length }, (_, more) => line.replace(/^\d+/, String(id + more)));
    });
    writeFileSync(file, `${filled.join("\n\n")}\n`);
  }
  await askOnce(cluster, "select 1");
}

async function started(t: Test, backup: boolean): Promise<TestCluster> {
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true, zones: "a", backup });
  await askOnce(cluster, "create table kept ()");
  return cluster;
}

t.test("wakes, and the files of a node", async (t) => {
  const cluster = await started(t, false);
  const wal = walOf(cluster, "n2");
  t.comment(`new: ${await wakes(cluster, 7)} ms`);
  for (const terms of [3_600, 36_000, 100_000]) {
    await age(cluster, terms);
    const timesMs = await wakes(cluster, 7);
    const files = historiesIn(wal);
    const { size } = statSync(path.join(wal, files.at(-1) ?? ""));
    t.comment(`${terms} timelines: ${timesMs} ms; ${files.length} files, the newest has ${size} bytes`);
  }
  t.match(await done(t, cluster, "status"), "wakes and failovers become slow");
  for (const id of cluster.ids) {
    t.ok(historiesIn(walOf(cluster, id)).length <= 16, `${id} has removed old history files`);
  }
  await done(t, cluster, "node", "add");
  await wakes(cluster, 1);
  await cluster.waitUntilWhole();
  await done(t, cluster, "switchover", "--to", "n4");
  t.equal(await askOnce(cluster, "select count(*) from kept"), "32");
});

t.test("backups, and the files of the archive", async (t) => {
  const cluster = await started(t, true);
  await waitForBackups(cluster, "the first backup", ({ count }) => count > 0, 240_000);
  await age(cluster, 36_000);
  const archived = () => historiesIn(path.join(cluster.dir, "backup"));
  t.ok(archived().some((name) => name < historyFileName(36_000)));
  const change = path.join(cluster.dir, "retention.json");
  writeFileSync(change, JSON.stringify({ retention: { full: 1 } }));
  await done(t, cluster, "backup", "set", change);
  await done(t, cluster, "backup", "now", "--type", "full");
  t.ok(
    archived().every((name) => timelineOf(name) > 36_000),
    "history files expire with their backups",
  );
  await wakes(cluster, 1);
  const copy = await restored(t, cluster, ["latest"]);
  const { rowCount } = await withClient(copy.superuser("n1"), (client) => client.query("table kept"));
  t.equal(rowCount, 2);
  t.equal(historiesIn(walOf(copy, "n1")).length, 1, "a restored cluster begins a new history");
});
