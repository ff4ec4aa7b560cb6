/**
 * quorate backup set: adds backups, moves them, or changes their settings. Every node tries the repository first. Then
 * the leader commits the settings to the cluster's record, and each sidecar takes them by itself. The same command
 * finishes one that was interrupted.
 */
import { isDeepStrictEqual } from "node:util";
import { codeOf, conditionOf, messageOf, poll, withoutRetryAdvice } from "@quorate/common";
import type { RepositoryChoice } from "@quorate/config/backup-config.ts";
import {
  type BackupAccess,
  type ClusterBackups,
  repositoryName,
  sectionOf,
} from "@quorate/config/cluster-backup.ts";
import { manage, type ReplyOf, type RequestOf } from "@quorate/proto/management.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, takeAwakePicture } from "../deployment/observe.ts";
import { coveredShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { rollingRestart } from "../nodes/rolling.ts";
import { say, showSteps, warn } from "../report.ts";
import { makePointWithin } from "../shards/points.ts";
import { makeBackup } from "./backup.ts";
import {
  type BackupChange,
  type BackupPlan,
  changesWay,
  concerned,
  planBackups,
  scheduleWarnings,
} from "./backup-change.ts";
import { withChoice } from "./chosen-repository.ts";
import { leadingIn } from "./newest-commits.ts";
import { archiveNow } from "./restore.ts";

/** Restarts the Postgres of these nodes, one after the other. */
export type Restart = (shard: Shard, ids: string[]) => Promise<unknown>;

export type SetOptions = {
  /** Default: without a job. */
  readonly restart?: Restart;
  /** It gets the shards that will restart, and may refuse before anything is stored. */
  readonly beforeRestarts?: (shards: readonly Shard[]) => Promise<void>;
  readonly dryRun?: boolean;
  /** The name of the new settings. Default: a random one. */
  readonly revision?: string;
};

type ShardPlan = BackupPlan & {
  readonly shard: Shard;
  readonly before: ClusterBackups;
  /** Those that answer. */
  readonly nodes: readonly ClusterNode[];
};

const askTimeoutMs = 15_000;
const pointTimeoutMs = 60_000;
const checkTimeoutMs = 240_000;
/** Of time in which nothing advances. */
const stallTimeoutMs = 120_000;
/** A node whose attempt a restart has ended would wait for minutes. */
const ownAttemptAfterMs = 20_000;

const askUsed = (node: ClusterNode): Promise<ReplyOf<"usedBackups">> =>
  manage(grpcAddress(node), "usedBackups", {}, askTimeoutMs);

/** Whether a node that answers lacks the stored settings, or needs a restart before it archives. */
export async function hasUnfinishedBackups(shard: Shard): Promise<boolean> {
  const { present, revision } = await askLeader(shard, "backupSettings", { needsKey: false });
  const asked = present === null ? [] : shard.file.nodes.map((node) => askUsed(node).catch(() => undefined));
  return (await Promise.all(asked)).some((used) => used && (used.needsRestart || used.revision !== revision));
}

/** Of the nodes that answer. */
async function answering({ file }: Shard): Promise<ClusterNode[]> {
  const asked = file.nodes.map((node) =>
    askUsed(node).then(
      () => [node],
      () => [],
    ),
  );
  return (await Promise.all(asked)).flat();
}

async function planShard(shard: Shard, change: BackupChange, isDry: boolean): Promise<ShardPlan> {
  const { cluster, shards } = shard.file;
  await leadingIn(shard); // after an interrupted run the sidecars may still restart
  const nodes = await answering(shard);
  const needsKey = !isDry && "repository" in change.settings && !("cipherKeyFile" in change.settings);
  const before = await askLeader(shard, "backupSettings", { needsKey });
  // In a common repository, each shard needs its own stanza. By default that is its name.
  const { stanza } = change.settings;
  const own = shards === undefined || stanza === undefined ? {} : { stanza: `${stanza}-${cluster}` };
  const plan = planBackups(
    cluster,
    { ...before, firstKey: before.firstKey ?? (isDry ? "a dry run encrypts nothing" : undefined) },
    { ...change, settings: { ...change.settings, ...own } },
  );
  const away = shard.file.nodes.filter((node) => !nodes.includes(node)).map(({ id }) => id);
  if (away.length > 0 && plan.kind === "add") {
    throw cliErrors.error(
      "node_unreachable",
      `each Postgres must restart for its first backups, but ${away.join(", ")} can't be reached. Nothing was changed`,
    );
  }
  if (away.length > 0) {
    warn(
      `${away.join(", ")} can't test the repository now. A node that comes back applies the settings automatically.`,
    );
  }
  return { ...plan, shard, before, nodes };
}

const nameOf = ({ settings }: BackupAccess, choice: RepositoryChoice): string =>
  repositoryName(sectionOf(settings, choice) ?? {});

/** One node makes the cluster's place in a new repository. The others must find it there. */
async function check(plan: ShardPlan, repository: RepositoryChoice, isDry: boolean): Promise<void> {
  const { access, nodes } = plan;
  const kind = repository === "first" ? plan.kind : plan.second;
  const place = nameOf(access, repository);
  // Other changes must work while the repository takes nothing: a lower retention is the fix for a full one.
  const triesRights = !isDry && changesWay(repository, plan.before.present, access);
  const ask = (node: ClusterNode, step: RequestOf<"checkBackups">["step"], allRights = false) =>
    manage(
      grpcAddress(node),
      "checkBackups",
      { ...access, step, repository, allRights },
      checkTimeoutMs,
    ).catch((error: unknown) => {
      // A sidecar has no rights beyond those of Postgres's user.
      const why =
        conditionOf(error) === "directory_missing"
          ? `the repository's directory is missing on that node, or can't be created. Mount or make ${place}. If it is there, make Postgres's user its owner`
          : withoutRetryAdvice(messageOf(error));
      throw bad(`${node.id} can't use ${place}: ${why}. The backups stay as they are`);
    });
  const writers: ClusterNode[] = [];
  for (const node of nodes) {
    const { canCreate, overrides } = await ask(node, kind === "keep" ? "keep" : "read", triesRights);
    writers.push(...(canCreate ? [node] : []));
    if (overrides.length > 0) {
      warn(`The sidecar.json of ${node.id} overrides ${overrides.join(", ")}.`);
    }
  }
  const [first] = writers;
  if (first === undefined) {
    throw bad(`no node that answers reaches ${place}. The backups stay as they are`);
  }
  if (kind !== "keep" && !isDry) {
    await ask(first, "create");
    for (const node of nodes.filter((each) => each !== first)) {
      await ask(node, "find");
    }
  }
}

const differs = ({ before, access }: ShardPlan): boolean => !isDeepStrictEqual(before.present, access);

function stepsOf(plan: ShardPlan): string[] {
  const { shard, kind, second, before, access } = plan;
  const [name, place] = [shard.file.cluster, repositoryName(access.settings)];
  if (!differs(plan)) {
    return [`${name} has these settings already, with backups in ${place}`];
  }
  return [
    `store the settings of ${name}, with backups in ${place}; each sidecar restarts, and its Postgres continues`,
    ...(kind === "add" ? ["restart each Postgres, the leader last and after it has handed over"] : []),
    ...(kind === "keep" ? [] : ["make a full backup"]),
    ...(kind === "move"
      ? [
          `${repositoryName(before.present?.settings ?? {})} gets all WAL until that backup has ended, and then stays as it is`,
        ]
      : []),
    ...(second === "add"
      ? [`archive to ${nameOf(access, "second")}, too, and make a full backup there`]
      : []),
    ...(second === "remove"
      ? ["stop writing to the second repository, and leave its contents as they are"]
      : []),
  ];
}

/** Returns the nodes whose Postgres doesn't archive yet. */
async function awaitSidecars({ nodes }: ShardPlan, revision: string | null): Promise<string[]> {
  const stale: string[] = [];
  for (const node of nodes) {
    let used: ReplyOf<"usedBackups"> | undefined;
    const hasTaken = async (): Promise<boolean> => {
      used = await askUsed(node).catch(() => undefined);
      return used?.revision === revision;
    };
    await poll(hasTaken, { what: node.id, timeoutMs: stallTimeoutMs, intervalMs: 300 }).catch(() => {
      throw cliErrors.error(
        "node_unreachable",
        `the settings are stored, but ${node.id} hasn't applied them: ${used?.obstacle ?? 'see "quorate status"'}. It keeps trying. Then run "quorate backup set" again`,
      );
    });
    stale.push(...(used?.needsRestart === true ? [node.id] : []));
  }
  return stale;
}

/** Until the leader has seen a backup and its WAL in the repository. The nodes begin that backup by themselves. */
async function awaitRestorable(shard: Shard, choice: RepositoryChoice): Promise<void> {
  const { cluster } = shard.file;
  let [looks, idleSinceMs, said] = [0, performance.now(), ""];
  const isRestorable = async (): Promise<boolean> => {
    const { backup: first } = await takeAwakePicture(shard);
    const backup = choice === "first" ? first : first?.second;
    const { running = null, count = 0 } = backup ?? {};
    if (typeof backup?.restorable?.lsn === "string" && backup.archive?.gap === null) {
      return true;
    }
    if (running !== null) {
      [looks, idleSinceMs] = [looks + 1, performance.now()];
      const line = `${running.node} makes a ${running.what}: ${Math.floor((running.percent ?? 0) / 10) * 10} %`;
      if (line !== said) {
        say(line);
      }
      said = line;
    } else if (count === 0 && performance.now() - idleSinceMs > ownAttemptAfterMs) {
      try {
        say((await withChoice(choice, () => makeBackup(shard, "full"))).message);
        [looks, idleSinceMs] = [looks + 1, performance.now()];
      } catch (error) {
        // The sidecars have just restarted. If no leader comes, the wait ends by its own deadline.
        if (codeOf(error) !== "no_leader") {
          throw error;
        }
      }
    }
    return false;
  };
  await poll(isRestorable, {
    what: `a restorable backup of ${cluster} (the settings are in force: see "quorate status")`,
    timeoutMs: stallTimeoutMs,
    progress: () => looks,
    intervalMs: 1_000,
  });
}

/** Refuses unless all shards can use the repository. Beyond a dry run, it also makes their places in it. */
export async function checkBackups(
  home: Shard,
  change: BackupChange,
  { dryRun = false }: SetOptions = {},
): Promise<ShardPlan[]> {
  const plans: ShardPlan[] = [];
  for (const shard of await coveredShards(home)) {
    const plan = await planShard(shard, change, dryRun);
    for (const choice of concerned(change, plan.before.present, plan.access)) {
      await check(plan, choice, dryRun);
    }
    plans.push(plan);
  }
  return plans;
}

/** Shards are restored up to a common point, and the next one needs a backup of each in the new repository. */
async function makeLastPoint(home: Shard): Promise<void> {
  const last = await makePointWithin(home, pointTimeoutMs).then(
    ({ at }) => at,
    (error: unknown) => `their newest restore point (no new one was made: ${messageOf(error)})`,
  );
  warn(`Until each shard has a backup in the new place, all together can be restored only up to ${last}.`);
}

export async function setBackups(home: Shard, change: BackupChange, options: SetOptions = {}) {
  const plans = await checkBackups(home, change, options);
  await options.beforeRestarts?.(plans.flatMap(({ kind, shard }) => (kind === "add" ? [shard] : [])));
  for (const warning of new Set(plans.flatMap(({ access }) => scheduleWarnings(access)))) {
    warn(warning);
  }
  if (options.dryRun === true) {
    const steps = plans.flatMap(stepsOf);
    return showSteps(steps);
  }
  for (const { shard } of plans.filter(({ kind }) => kind === "move")) {
    await archiveNow(shard); // so the former repository reaches as far as it can
  }
  if (plans.length > 1 && plans.some(({ kind }) => kind === "move")) {
    await makeLastPoint(home);
  }
  // All shards at once: a common restore point needs a backup of each in its present repository.
  // Home comes last, so settings that it has are on all shards.
  const revisions = new Map<ShardPlan, string | null>();
  for (const plan of plans.toReversed()) {
    const { shard, access, before } = plan;
    betweenSteps();
    const request = { ...access, from: before.revision, revision: options.revision };
    revisions.set(plan, differs(plan) ? await askLeader(shard, "putBackups", request) : before.revision);
    say(`${shard.file.cluster} has stored the settings, with backups in ${repositoryName(access.settings)}`);
  }
  for (const [plan, revision] of [...revisions].reverse()) {
    betweenSteps();
    const stale = await awaitSidecars(plan, revision);
    if (stale.length > 0) {
      await (options.restart?.(plan.shard, stale) ?? rollingRestart(plan.shard, stale, {}));
    }
  }
  for (const plan of plans) {
    for (const choice of concerned(change, plan.before.present, plan.access)) {
      await awaitRestorable(plan.shard, choice);
      say(
        `${plan.shard.file.cluster} can be restored from its ${choice === "first" ? "" : "second "}repository`,
      );
    }
  }
  return undefined;
}

/** The command. What was printed before names the old place and the old keys. */
export async function setAndAdvise(home: Shard, change: BackupChange, options: SetOptions) {
  const plan = await setBackups(home, change, options);
  if (plan === undefined) {
    say(
      'Store the output of "quorate secret backup" away from the cluster, because a restore needs the location and the keys in it.',
    );
    if ((await askLeader(home, "backupSettings", { needsKey: false })).former.length > 0) {
      say(
        'Nothing expires in a former repository. "quorate secret backup --former" prints its location and keys.',
      );
    }
  }
  return plan;
}
