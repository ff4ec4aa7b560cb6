// needs: postgres
/** Bad pages on a node, and bad files in the repository: no sound backup goes for them, and status tells the truth. */
import { globSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { runScheduledVerify } from "@quorate/backup/backup-work.ts";
import type { Backup } from "@quorate/backup/repository-info.ts";
import { poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { withBackupSource } from "@quorate/control/providers/local/backups.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import {
  archiveNow,
  eventsOf,
  metricsOf,
  prepareBackupCluster,
  restoreCluster,
  start,
  switchWal,
  waitForBackups,
} from "@quorate/lab/clusters/backup-cluster.ts";
import { quorate, type TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { type Test, test } from "tap";

const listOf = async (cluster: TestCluster): Promise<Backup[]> =>
  JSON.parse((await quorate("backup", "list", "--json", "--dir", cluster.dir)).stdout);
const statesOf = (backups: readonly Backup[]): string[] =>
  backups.map(({ type, damaged, broken }) => `${broken ? "broken" : damaged ? "damaged" : "sound"} ${type}`);

function spoil(file: string, at: number): void {
  const bytes = readFileSync(file);
  bytes.write("XXXXXXXX", Math.min(at, bytes.length - 8));
  writeFileSync(file, bytes);
}

function inRepository(cluster: TestCluster, pattern: string): string {
  return globSync(path.join(paths.repository(cluster.dir), "repository", pattern))[0] ?? pattern;
}

/** Until a sound backup follows `label`, and its expiry is over. */
async function replacement(cluster: TestCluster, label: string): Promise<Backup[]> {
  await waitForBackups(
    cluster,
    `a backup after ${label}`,
    ({ last, running }) => last !== null && last.label > label && running === null,
    180_000,
  );
  return listOf(cluster);
}

test("damaged backups", async (t) => {
  const cluster = await prepareBackupCluster(t, { backup: (usual) => usual });
  await start(cluster);
  await cluster.waitUntilWhole();
  await waitForBackups(cluster, "the first backup", ({ last, running }) => last !== null && running === null);
  await badPage(t, cluster);
  await badFile(t, cluster);
  await badSegment(t, cluster);
});

async function badPage(t: Test, cluster: TestCluster): Promise<void> {
  const leader = await cluster.leader();
  const file = await withClient(cluster.superuser(leader, "postgres"), async (client) => {
    await client.query(
      "create table cold with (autovacuum_enabled = off) as select g from generate_series(1, 5000) g",
    );
    await client.query("vacuum freeze analyze cold");
    return (await client.query("select pg_relation_filepath('cold') as file")).rows[0].file as string;
  });
  const full = () => quorate("backup", "now", "--type", "full", "--dir", cluster.dir);
  t.match(await full(), { code: 0 });
  const [first, sound] = await listOf(cluster);
  const node = sound?.node ?? "";
  const fileOn = (id: string): string => path.join(paths.node(cluster.dir, id), "data", file);
  // Postgres would overwrite the damage if it had yet to write the page.
  await poll(
    async () => {
      for (const id of [leader, node]) {
        await withClient(cluster.superuser(id, "postgres"), (client) => client.query("checkpoint"));
      }
      const [own, leaders] = [node, leader].map((id) => readFileSync(fileOn(id)).subarray(16_384, 16_392));
      return own?.some((byte) => byte !== 0) === true && leaders?.equals(own);
    },
    { what: "the page to be written", timeoutMs: 60_000, intervalMs: 500 },
  );
  spoil(fileOn(node), 20_000);

  const named = new RegExp(
    `damaged pages from ${node}: public\\.cold in database postgres \\(${file}, page 2\\)`,
  );
  const refused = await full();
  t.not(refused.code, 0);
  t.match(refused.stderr, named, "the command names node and table");
  const label = /backup (\S+) has damaged/.exec(refused.stderr)?.[1] ?? "";
  const after = await replacement(cluster, label);
  t.same(statesOf(after), ["sound full", "sound full", "damaged full", "sound full"]);
  t.same([after[0]?.label, after[1]?.label], [first?.label, sound?.label], "the last days stay restorable");
  t.not(after[3]?.node, node, "the next one comes from another node");
  const alarm = await poll(
    async () => (await eventsOf(cluster, "backup_alarm")).find((each) => named.test(each.reason)),
    { what: "the alarm's event", timeoutMs: 60_000 },
  );
  t.match(alarm, { code: "backup_damaged", by: node });
  const isCounted = async () =>
    /^quorate_backups_damaged(\{.*\})? 1$/m.test(await metricsOf(cluster, leader));
  await t.resolves(
    poll(isCounted, { what: "the damaged backup in the leader's metrics", timeoutMs: 120_000 }),
  );
  const fromOldest = ["restore", "latest", "--dry-run", "--backup-set", first?.label ?? ""];
  t.match(await quorate(...fromOldest, "--dir", cluster.dir), { code: 0 }, "the oldest has its WAL");
  await t.rejects(
    restoreCluster(t, cluster, ["latest", "--backup-set", label, "--check"]),
    /fails its check, and is not kept.*leave out --check/,
  );
  await t.resolves(
    restoreCluster(t, cluster, ["latest", "--backup-set", label], named),
    "restored on request",
  );
}

async function badFile(t: Test, cluster: TestCluster): Promise<void> {
  const [oldest, , , newest] = await listOf(cluster);
  const label = newest?.label ?? "";
  spoil(inRepository(cluster, `backup/*/${label}/bundle/1`), 5_000);
  const verified = await quorate("backup", "verify", "--dir", cluster.dir);
  t.match(verified.stderr, new RegExp(`backup ${label}: checksum invalid: 1`));
  const after = await replacement(cluster, label);
  t.same(statesOf(after), ["sound full", "sound full", "damaged full", "broken full", "sound full"]);
  t.equal(after[0]?.label, oldest?.label, "the broken one doesn't push it out");
}

async function badSegment(t: Test, cluster: TestCluster): Promise<void> {
  const verify = () =>
    withBackupSource(cluster.open, (source) => {
      const rest = {
        nodePaths: nodePaths(source.config.dir),
        signal: new AbortController().signal,
        onPercent: () => undefined,
      };
      return runScheduledVerify({ ...source, ...rest }, Date.now());
    });
  t.match(
    (await verify()).run,
    { ok: true, message: /^newest backup and new WAL/ },
    "old backups aren't read",
  );
  const segment = await switchWal(cluster, await cluster.leader());
  await archiveNow(cluster);
  spoil(inRepository(cluster, `archive/*/*/*/${segment}-*`), 100);
  const newest = (await listOf(cluster)).at(-1)?.label ?? "";
  t.match((await verify()).problem, { code: "verify_failed", message: new RegExp(segment) });
  const after = await replacement(cluster, newest);
  t.equal(statesOf(after).at(-1), "sound diff", "a backup closes the gap");
  const oldGap = await waitForBackups(cluster, "the old gap", ({ archive }) => archive?.oldGap ?? undefined);
  t.equal(oldGap, segment);
}
