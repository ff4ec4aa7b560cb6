/** Operations on backups: of one shard, or of all with a common restore point. */

import { rmdir } from "node:fs/promises";
import { type RepositoryChoice, repositoryChoices } from "@quorate/config/backup-config.ts";
import { z } from "zod";
import type { BackupChange } from "../backups/backup-change.ts";
import { withChoice } from "../backups/chosen-repository.ts";
import { endingWithDoubts } from "../backups/newest-commits.ts";
import type { Restart } from "../backups/set-backups.ts";
import { type Deployment, filesOf, type Shard } from "../deployment/deployment.ts";
import { isForAllShards, type Target } from "../deployment/target.ts";
import { bad } from "../error-codes.ts";
import { restoreAllShards, restoreShard } from "../providers/restore.ts";
import type { ReplayResult } from "../replay/result.ts";
import { reporter } from "../report.ts";
import { bySpec, standalone } from "./capabilities.ts";
import { optional, performRow, planOrDone, row } from "./row.ts";

const { flag, text, count } = optional;
const byBranch = standalone('use "quorate branch --at", or "quorate fleet restore"', "`branch`");

const withoutKeys = standalone("the keys of the backups belong to the whole fleet");

const repository = z.enum(repositoryChoices).exactOptional();

async function inRepository<T>(
  cluster: Deployment,
  choice: RepositoryChoice | undefined,
  work: () => Promise<T>,
): Promise<T> {
  if (choice === "second") {
    const { backupsAt } = await import("../deployment/backups.ts");
    await backupsAt(cluster).checkSecondRepository?.();
  }
  return withChoice(choice, work);
}

/** `word`: "latest". */
const restore = {
  repository,
  word: text,
  into: text,
  toTime: text,
  toLsn: text,
  toName: text,
  backupSet: text,
  timeline: count,
  name: text,
  nodes: count,
  basePort: count,
  check: flag,
  dryRun: flag,
};

const ofOne = () => import("../backups/backup.ts");
const intoDirectory = () => import("../providers/local/restore-shards.ts");
const plain = () => import("../backups/plain-config.ts");
const ofAll = () => import("../shards/backup.ts");

export async function changeBackups(
  cluster: Deployment,
  target: Target,
  change: BackupChange,
  { acceptLoss, ...input }: { readonly acceptLoss?: boolean; readonly dryRun?: boolean },
) {
  const made = filesOf(cluster).makeRepository(change.settings);
  // The change has secrets, so it is no job itself. The nodes do all but this part by themselves.
  const restart: Restart = async ({ file }, ids) => {
    const ofShard = { ...target, ...(file.shards !== undefined && { shard: file.cluster }) };
    const { rows } = await import("./nodes.ts");
    await performRow(
      "cluster restart",
      rows["cluster restart"],
      ofShard,
      { ids, acceptLoss: true },
      reporter(),
    );
  };
  const { confirmOnShards } = await import("../leader/consent.ts");
  const { setAndAdvise } = await import("../backups/set-backups.ts");
  const beforeRestarts = (shards: readonly Shard[]) => confirmOnShards(shards, { acceptLoss });
  // The nodes try the directory in a dry run, too. It stays if somebody has put a file into it since.
  return setAndAdvise(cluster, change, { ...input, restart, beforeRestarts }).finally(() =>
    Promise.allSettled(input.dryRun === true ? made.map((each) => rmdir(each)) : []),
  );
}

export const rows = {
  "backup list": row({
    scope: "either",
    input: { repository },
    requires: [],
    run: (cluster, input, target) =>
      inRepository(cluster, input.repository, async () =>
        isForAllShards(cluster, target)
          ? (await ofAll()).listPoints(cluster)
          : (await ofOne()).backupsOf(cluster),
      ),
  }),
  "backup now": row({
    scope: "either",
    input: { type: z.enum(["full", "diff", "incr"]).exactOptional(), repository },
    requires: [],
    run: (cluster, { type, repository }, target) =>
      inRepository(cluster, repository, async () =>
        isForAllShards(cluster, target)
          ? (await ofAll()).backUpShards(cluster, type)
          : (await ofOne()).makeBackup(cluster, type),
      ),
  }),
  "backup verify": row({
    scope: "shard",
    input: { repository },
    requires: [],
    run: (cluster, { repository }) =>
      inRepository(cluster, repository, async () => (await ofOne()).verifyBackups(cluster)),
  }),
  "backup config": row({
    scope: "shard",
    input: { repository },
    requires: [withoutKeys],
    run: async (cluster, { repository }) => (await plain()).plainConfigOf(cluster, repository),
  }),
  "backup config --from-backup": row({
    scope: "none",
    input: { repository, fromBackup: z.string() },
    requires: [withoutKeys],
    run: async ({ shard }, { fromBackup, repository }) =>
      (await plain()).plainConfigIn(fromBackup, shard, repository),
  }),
  "backup set": row({
    scope: "all",
    input: { place: text, second: flag, acceptLoss: flag, dryRun: flag },
    requires: [
      standalone('use "quorate fleet backup"', "`fleet backup`"),
      { ...bySpec, refusal: () => bad("on Kubernetes, change spec.backup") },
    ],
    async run(cluster, { place, second, ...input }, target) {
      const { noChange, readChange, readSecondChange } = await import("../backups/backup-change.ts");
      if (second === true && place === undefined) {
        throw bad('--second needs a place, or the word "none"');
      }
      const change =
        place === undefined
          ? noChange
          : (second === true ? readSecondChange : readChange)(place, process.env);
      return planOrDone(input, changeBackups(cluster, target, change, input));
    },
  }),
  restore: row({
    scope: "either",
    input: restore,
    requires: [byBranch],
    run: (cluster, { word, repository, ...input }, target) =>
      endingWithDoubts(() =>
        inRepository(cluster, repository, async () =>
          isForAllShards(cluster, target)
            ? restoreAllShards(cluster, word, input)
            : restoreShard(cluster, word, input),
        ),
      ),
  }),
  "restore --database": row({
    isOnThisMachine: true,
    scope: "all",
    input: { ...restore, table: text, database: text },
    requires: [
      byBranch,
      { capability: "unsharded" },
      {
        capability: "unmanaged",
        instead: "a Restore",
        refusal: () =>
          bad("a pod has no room for a second server: apply a Restore, and take the rows from there"),
      },
    ],
    run: (cluster, { repository, ...input }, target) =>
      endingWithDoubts(() =>
        inRepository(cluster, repository, async () => {
          const { restorePart } = await import("../backups/part/restore-part.ts");
          return restorePart(cluster, input, target, (await intoDirectory()).anyNodeConfig());
        }),
      ),
  }),
  "branch --into": row({
    isOnThisMachine: true,
    scope: "all",
    input: { into: z.string(), moment: text, nodes: count, basePort: count, isTemporary: flag },
    requires: [
      standalone("name the database, and leave out --into", "`branch`"),
      { capability: "unmanaged", instead: "a Restore" },
    ],
    run: (cluster, input) =>
      endingWithDoubts(async () => (await import("../providers/local/branch.ts")).branch(cluster, input)),
  }),
  "shard replay": row({
    isOnThisMachine: true,
    scope: "all",
    input: { workload: z.string(), plan: z.string(), database: text, role: text, toTime: text },
    requires: [standalone(), { capability: "unmanaged" }],
    async run(cluster, input, target): Promise<ReplayResult> {
      const { TemporaryClusters } = await import("../providers/local/temporary.ts");
      const { replay } = await import("../replay/replay.ts");
      return replay(cluster, input, (signal) => new TemporaryClusters(target, signal));
    },
  }),
  "restore --from-backup": row({
    isOnThisMachine: true,
    scope: "none",
    input: { ...restore, fromBackup: z.string() },
    requires: [byBranch],
    run: (target, { repository, ...input }) =>
      endingWithDoubts(() =>
        withChoice(repository, async () =>
          (await intoDirectory()).restoreShardsFrom(input.fromBackup, input.word, {
            ...target,
            ...input,
          }),
        ),
      ),
  }),
};
