/** quorate restore of all shards into a new local cluster: from a local one, or by the output of `quorate secret backup`. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { newSystemIdentifier } from "@quorate/backup/control-file.ts";
import { findPoints } from "@quorate/backup/point-files.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { messageOf, QuorateError, withoutRetryAdvice } from "@quorate/common";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { ShardCut } from "@quorate/config/restore-points.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { withOrigin } from "../../backups/backup-origin.ts";
import { backupOfCopy, type InheritedBackup } from "../../backups/backup-section.ts";
import type { BackupSource } from "../../backups/backup-source.ts";
import { onlyFromArchive } from "../../backups/newest-commits.ts";
import { fillFirstNode, type Origin } from "../../backups/origin.ts";
import { type RestoreRequest, showPlan, targetOf } from "../../backups/restore.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import { bad } from "../../error-codes.ts";
import { betweenSteps } from "../../interrupt.ts";
import { say, shellWord } from "../../report.ts";
import { shown } from "../../shards/backup.ts";
import { leaveOriginal } from "../../shards/copies.ts";
import { searchCuts } from "../../shards/cut-search.ts";
import { choosePoint, describeGoal, type Goal, queryFor } from "../../shards/point-choice.ts";
import { targetAt } from "../../shards/point-list.ts";
import {
  checkRequest,
  pointOf,
  pointOfPresent,
  showPoint,
  targetOnMachines,
  tellMachines,
} from "../../shards/restore.ts";
import { backupsInSecret, originOfShard, readShardsSecret, type ShardsSecret } from "../../shards/secret.ts";
import { postgresPrograms, programsForBackup } from "../../upgrades/installation.ts";
import { backupConfigOf, withBackupSource } from "./backups.ts";
import { openCluster, paths, shardsOf, writeJson } from "./files.ts";
import { basePortOf, planCluster, sidecarConfigFor } from "./plan.ts";
import { planShards, type ShardsOptions } from "./plan-shards.ts";
import { checkInto, fillDirectory, newPlan, policyOfCopy, restoreInto, writeRecords } from "./restore.ts";
import { dirOf, introduce, writeShards } from "./shard-files.ts";

/** What the new cluster is made from. */
type Original = {
  /** Each new shard is like this. */
  readonly model: ClusterFile;
  readonly settings: Settings;
  readonly withSource: (shard: string, work: (source: BackupSource) => Promise<void>) => Promise<void>;
};

function sizeOf(model: ClusterFile, names: readonly string[]): ShardsOptions {
  const { nodes } = model;
  const zones = [...new Set(nodes.map(({ zone }) => zone))];
  return { names, nodes: nodes.length, zones, policy: policyOfCopy(model), basePort: basePortOf(model) };
}

async function restoreAll(original: Original, point: Goal, request: RestoreRequest) {
  const { model, settings } = original;
  const names = Object.keys(point.backups);
  const size = sizeOf(model, names);
  const [home = ""] = names;
  // The point may be from before a major upgrade.
  let { binDir } = model;
  let inherited: InheritedBackup | undefined;
  await original.withSource(home, async ({ pgbackrest, config }) => {
    inherited = config.backup;
    const { plan } = await lookForRestore(pgbackrest, targetAt(point, home), point.backups[home]);
    binDir = await programsForBackup(binDir, plan.backup.major);
  });
  const dir = await checkInto(request, planShards(size, binDir));
  const cuts = await searchCuts(point, original.withSource);
  const nowMs = Date.now();
  const identifiers = new Map(names.map((name, at) => [name, String(newSystemIdentifier(nowMs, at))]));
  await fillDirectory(dir, async () => {
    const backup = request.isTemporary === true ? undefined : inherited && backupOfCopy(inherited);
    const copies = shardsOf(writeShards({ ...size, dir, settings }, binDir, backup));
    for (const [at, copy] of copies.entries()) {
      betweenSteps();
      const {
        cluster,
        nodes: [first],
      } = copy.file;
      const cut = cuts[cluster] as ShardCut;
      await original.withSource(cluster, async (source) => {
        const into = loadSidecarConfig(paths.sidecarConfig(copy.dir, first?.id ?? ""));
        const origin: Origin = {
          kind: "backup",
          isBranch: request.isBranch,
          source,
          found: await lookForRestore(source.pgbackrest, cut.target, point.backups[cluster]),
          cut,
          check: request.check === true,
          say: (line) => say(`${cluster}: ${line}`),
          shard: {
            born: { nowMs, random: at },
            join: ({ query }) => leaveOriginal(query, identifiers),
          },
        };
        const { settings, section, isOnlyShard } = await fillFirstNode(origin, into);
        await writeRecords(copy.dir, copy.file, settings, section);
        if (isOnlyShard && copies.length === 1) {
          introduce(copies);
        }
      });
    }
  });
  const all =
    names.length > 1 ? `All ${names.length} shards are` : "No other shard had data then. Home's nodes are";
  const start = request.isBranch === true ? "" : ` Start them with\n  quorate up --dir ${shellWord(dir)}`;
  say(`\n${all} restored to ${describeGoal(point)}.${start}`);
  return { dir, ...shown(point) };
}

export async function restoreShards(home: LocalShard, word: string | undefined, request: RestoreRequest) {
  checkRequest(request);
  const model = newPlan(home, request);
  let point = await pointOf(home, targetOf(word, request));
  if (point === undefined) {
    await checkInto(request, planShards(sizeOf(model, home.file.shards ?? []), model.binDir));
    point = await pointOfPresent(home);
  }
  const { postgres } = backupConfigOf(home);
  const withSource: Original["withSource"] = (shard, work) =>
    withBackupSource(openCluster(dirOf(home, shard)), work);
  return restoreAll({ model, settings: postgres.settings, withSource }, point, request);
}

/** pgBackRest wants to know a node, even to read a repository. */
export function anyNodeConfig(): SidecarConfig {
  const scratch = mkdtempSync(path.join(tmpdir(), "quorate-"));
  try {
    const plan = planCluster({ cluster: "any", binDir: "/", nodes: 1 });
    const file = path.join(scratch, "sidecar.json");
    writeJson(file, sidecarConfigFor(plan, plan.nodes[0] as ClusterFile["nodes"][number], {}));
    return loadSidecarConfig(file);
  } finally {
    rmSync(scratch, { recursive: true, force: true });
  }
}

/** Nothing is needed of the original but its repositories. Without --into it prints the commands for machines. */
export async function restoreShardsFrom(
  file: string,
  word: string | undefined,
  request: RestoreRequest & { readonly shard?: string },
) {
  if (request.shard !== undefined) {
    throw bad(
      '--from-backup restores all shards: leave out --shard, or use "quorate node init --from-backup"',
    );
  }
  const restored = await restoreFromSecret(readShardsSecret(file), word, request).catch((error: unknown) => {
    // Nothing runs that would try again.
    const message = withoutRetryAdvice(messageOf(error));
    if (!(error instanceof QuorateError) || message === messageOf(error)) {
      throw error;
    }
    const advice = `If the repository has moved, change backup.repository in ${file}`;
    throw new QuorateError(error.code, `${message}. ${advice}`, { details: error.details });
  });
  if (request.into !== undefined && request.dryRun !== true) {
    say(
      'The copy has the policy majority, whatever the original had. "quorate policy set" chooses another one.',
    );
    onlyFromArchive(targetOf(word, request), { isReady: true });
  }
  return restored;
}

/** Also a secret that was printed before the first shard was added may be for all shards. */
export async function isHomeOfShards(secret: ShardsSecret, target: ReplayTarget): Promise<boolean> {
  const query = queryFor(target);
  if (secret.shards !== undefined || query === undefined) {
    return secret.shards !== undefined;
  }
  const points = await withOrigin(secret, anyNodeConfig(), async (source) =>
    // Without recent points it has no shards, and its whole archive needn't be walked.
    (await findPoints(source, { count: 1 }, true)).length === 0
      ? []
      : findPoints(source, "name" in query ? query : { ...query, count: 1 }),
  );
  return points.some(({ backups }) => {
    const [home, ...others] = Object.keys(backups);
    return home === secret.cluster && others.length > 0;
  });
}

async function planLike(
  secret: ShardsSecret,
  cluster: string,
  { nodes, basePort }: RestoreRequest,
): Promise<ClusterFile> {
  const plan = planCluster({
    cluster,
    binDir: await postgresPrograms(secret.major),
    ...(nodes !== undefined && { nodes }),
    ...(basePort !== undefined && { basePort }),
  });
  return { ...plan, app: { ...plan.app, ...secret.app } };
}

export async function restoreUnsharded(
  secret: ShardsSecret,
  word: string | undefined,
  request: RestoreRequest,
) {
  const target = targetOf(word, request);
  if (request.into === undefined && request.dryRun !== true) {
    throw bad(
      'add --into DIR for a new cluster on this machine. On machines, use "quorate node init --from-backup"',
    );
  }
  const plan = await planLike(secret, request.name ?? `${secret.cluster}-restored`, request);
  if (request.dryRun !== true) {
    await checkInto(request, [plan]);
  }
  return withOrigin(secret, anyNodeConfig(), async (source) => {
    const found = await lookForRestore(source.pgbackrest, target, request.backupSet);
    const shownPlan = showPlan(found, request);
    return request.dryRun === true ? shownPlan : restoreInto(plan, source, found, request);
  });
}

export async function restoreFromSecret(
  secret: ShardsSecret,
  word: string | undefined,
  request: RestoreRequest,
) {
  const config = anyNodeConfig();
  const from = backupsInSecret(secret, config);
  // Earlier releases print home's secret without the others.
  if (secret.shards === undefined && (await from.points({ count: 1 })).length === 0) {
    return restoreUnsharded(secret, word, request);
  }
  checkRequest(request);
  if (request.dryRun === true) {
    return showPoint(from, targetOf(word, request));
  }
  if (request.into === undefined) {
    const why = "--nodes, --base-port and --check are for a new cluster on this machine: add --into DIR";
    return tellMachines(await choosePoint(from, targetOnMachines(word, request, why)));
  }
  const point = await choosePoint(from, targetOf(word, request));
  const model = await planLike(secret, secret.cluster, request);
  const withSource: Original["withSource"] = (shard, work) =>
    withOrigin(originOfShard(secret, shard, point), config, work);
  return restoreAll({ model, settings: {}, withSource }, point, request);
}
