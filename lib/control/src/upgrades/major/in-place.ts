/** quorate cluster upgrade --major N --in-place (docs/upgrade.md) */

import { messageOf, poll } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import { cohortIds } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { backupsOf, makeBackup } from "../../backups/backup.ts";
import { type Deployment, findNode, programsOf, type Shard } from "../../deployment/deployment.ts";
import { grpcAddress, takePicture } from "../../deployment/observe.ts";
import { listedShards } from "../../deployment/shard-set.ts";
import { withSocketOf } from "../../deployment/superuser.ts";
import { bad, cliErrors } from "../../error-codes.ts";
import { addToList, keepOnlyMajor } from "../../extensions/next-major.ts";
import { betweenSteps } from "../../interrupt.ts";
import { leaderAmong } from "../../nodes/bring-up-step.ts";
import { withSession } from "../../nodes/cohort.ts";
import { whole } from "../../nodes/rolling.ts";
import { addToResult, say } from "../../report.ts";
import { compareComputedIndexes } from "../../shards/compare-indexes.ts";
import { keepMomentsRestorable, makePoint } from "../../shards/points.ts";
import { checkMajor, heed, type MajorOptions } from "./check.ts";
import { reachDecision, workTimeoutMs } from "./in-place-steps.ts";
import { checkAllJoined, labelOf, shardedNames } from "./members.ts";

type InPlaceOptions = MajorOptions & { readonly withoutBackup?: boolean };

const settleTimeoutMs = 120_000;

/** The oldest major version that a node has, when no upgrade is under way. `restarting`: silence is expected. */
async function settledMajor(shards: readonly Shard[], restarting: boolean): Promise<number> {
  const nodes = shards.flatMap((shard) =>
    shard.file.nodes.map((node) => ({ ...node, id: labelOf(shard) + node.id })),
  );
  let seen = "";
  let waits = restarting;
  const look = async (): Promise<number | undefined> => {
    const asked = await Promise.allSettled(
      nodes.map((node) => manage(grpcAddress(node), "inPlaceState", {})),
    );
    const states = asked.flatMap((each) => (each.status === "fulfilled" ? [each.value] : []));
    const problems = asked.flatMap((each, at) =>
      each.status === "rejected" ? [`${nodes[at]?.id}: ${messageOf(each.reason)}`] : [],
    );
    const isUnderWay = states.some((each) => each.isUnderWay);
    if (isUnderWay && !waits) {
      say("An earlier upgrade is under way. Waiting until the nodes finish it or abort it.");
      waits = true;
    }
    seen = problems.join("; ") || 'it is still under way: see "quorate status"';
    if (problems.length > 0 && !waits) {
      throw cliErrors.error("node_unreachable", `an upgrade in place needs every node. ${seen}`);
    }
    return isUnderWay || problems.length > 0
      ? undefined
      : Math.min(...states.flatMap(({ major }) => major ?? []));
  };
  return poll(look, {
    what: "every node to end the upgrade",
    timeoutMs: settleTimeoutMs,
    intervalMs: 300,
    seen: () => seen,
  });
}

/** The leader of a cluster in which all running nodes stream, and what keeps nodes from taking part. */
function survey(cluster: Shard): Promise<{ leader: NodeStatus; obstacles: string[] }> {
  return withSession(cluster, async (session) => {
    await whole(session, "an upgrade needs a complete cluster");
    const leader = await session.require("a leader", () => leaderAmong(session.statuses()), settleTimeoutMs);
    const known = cluster.file.nodes.map(({ id }) => id);
    const ids = new Set([...known, ...session.observation().rulesets.flatMap(cohortIds)]);
    const obstacles = [...ids].flatMap((id) => {
      const status = session.status(id);
      if (status?.postgres !== "running" || !known.includes(id)) {
        return [`${id} doesn't take part in the cluster. Start it, or remove it.`];
      }
      return status.aside.length > 0
        ? [`${id} has data that was put aside. Remove it with "quorate node clear ${id}".`]
        : [];
    });
    return { leader, obstacles: obstacles.map((text) => labelOf(cluster) + text) };
  });
}

function blocking(obstacle: string): Finding {
  const [text = "", ...mend] = obstacle.split("\n");
  return { level: "blocks", topic: "in place", text, mend };
}

/** All that can be refused is refused here. `told`: of earlier shards. */
async function check(
  cluster: Deployment,
  options: InPlaceOptions,
  shards: string[],
  told: readonly Finding[],
) {
  const { leader, obstacles } = await survey(cluster);
  if (leader.backup === undefined && options.withoutBackup !== true) {
    obstacles.push(
      'The cluster makes no backups, so there would be no way back. Add them with "quorate backup set", or use --without-backup.',
    );
  }
  heed(obstacles.map(blocking));
  const { from, programs, bundles, findings: all } = await checkMajor(cluster, options);
  const findings = all.filter(({ text }) => !told.some((each) => each.text === text));
  say(
    `${labelOf(cluster)}${[...programs.keys()].join(", ")}: PostgreSQL ${from} to ${programs.get(leader.node)?.version}, in place`,
  );
  heed(findings);
  const asked = [...programs].map(async ([id, { binDir }]) => {
    const address = grpcAddress(findNode(cluster, id));
    await manage(address, "restartSidecar", { dryRun: true });
    const request = { major: options.major, binDir, shards, bundles: [...bundles] };
    return manage(address, "inPlaceCheck", request, workTimeoutMs);
  });
  heed((await Promise.all(asked)).flat().map(blocking));
  say("Extensions, settings and free space are in order, and pg_upgrade --check has passed.");
  return { programs, bundles, findings };
}

async function backUpBefore(cluster: Shard): Promise<string | undefined> {
  say(`${labelOf(cluster)}making a backup`);
  await makeBackup(cluster, "incr", workTimeoutMs);
  const label = (await backupsOf(cluster)).at(-1)?.label;
  say(`${labelOf(cluster)}The backup from before the upgrade is ${label}.`);
  return label;
}

/** Nothing commits through a gateway after it. */
async function makeLastPoint(home: Shard): Promise<void> {
  const { name } = await makePoint(home);
  say(`The restore point from before the upgrade is ${name}.`);
  addToResult({ pointBefore: name });
}

/** The nodes make it by themselves, as they make the first backup of a new cluster. */
async function awaitBackup(cluster: Shard, major: number): Promise<string> {
  say(`${labelOf(cluster)}waiting for the first backup of PostgreSQL ${major}`);
  let activeAtMs = performance.now();
  const look = async () => {
    const made = (await backupsOf(cluster)).find((each) => each.major === major);
    if (made !== undefined || (await takePicture(cluster)).backup?.running) {
      activeAtMs = performance.now();
    }
    if (performance.now() - activeAtMs > settleTimeoutMs) {
      throw cliErrors.error(
        "no_backups",
        `the cluster runs PostgreSQL ${major}, but no node makes its first backup: see "quorate status"`,
      );
    }
    return made;
  };
  const { label } = await poll(look, {
    what: "the first backup",
    timeoutMs: workTimeoutMs,
    intervalMs: 1_000,
  });
  say(`${labelOf(cluster)}The first backup after the upgrade is ${label}.`);
  return label;
}

/** It can be repeated. pg_upgrade keeps neither extended statistics nor the counters that autovacuum uses. */
async function finishShard(cluster: Deployment, major: number): Promise<string | undefined> {
  const { leader } = await survey(cluster);
  programsOf(cluster).adoptBinDirOf(leader.node);
  await keepOnlyMajor(cluster, major);
  say(`${labelOf(cluster)}collecting statistics`);
  await withSocketOf(findNode(cluster, leader.node), async (server) => {
    const session = { options: ownSession, applicationName: "quorate upgrade", statementTimeoutMs: 0 };
    for (const { datname } of await localQuery(
      server,
      "select datname from pg_database where datallowconn and datconnlimit <> -2",
      session,
    )) {
      await localQuery(server, "analyze", { ...session, database: String(datname) });
    }
  });
  return leader.backup === undefined ? undefined : awaitBackup(cluster, major);
}

async function finish(shards: readonly Deployment[], major: number): Promise<void> {
  const [backupAfter] = await Promise.all(shards.map((shard) => finishShard(shard, major)));
  if (backupAfter !== undefined) {
    addToResult({ backupAfter });
  }
  if (backupAfter !== undefined && shards.length > 1) {
    await keepMomentsRestorable(shards[0] as Shard);
  }
  const clear = shards.length > 1 ? "quorate node clear ID --shard NAME" : "quorate node clear ID";
  say(`The cluster runs PostgreSQL ${major}. "${clear}" removes the old data of a node.`);
  await compareComputedIndexes(shards);
}

async function recordUpgrade(shard: Shard, reason: string, startedMs: number): Promise<void> {
  const { leader } = await survey(shard);
  const durationMs = Math.round(performance.now() - startedMs);
  const outcome = `${leader.node} leads term ${leader.term}`;
  say(
    `${labelOf(shard)}${outcome}. The cluster is complete again after ${(durationMs / 1_000).toFixed(1)} s.`,
  );
  await withSession(shard, (session) =>
    session.record({ kind: "planned", row: "upgrade", reason, outcome, ok: true, durationMs }),
  );
}

export async function upgradeInPlace(home: Deployment, options: InPlaceOptions) {
  const { major, dryRun = false } = options;
  // It needs no leader: an earlier run may have left none yet.
  const shards = await listedShards(home);
  const has = await settledMajor(shards, false);
  if (has > major) {
    throw bad(
      `the cluster has PostgreSQL ${has}, and pg_upgrade can't go back: restore a backup of ${major} (docs/upgrade-in-place.md)`,
    );
  }
  if (has === major) {
    say(`Every node already has PostgreSQL ${major}.`);
    if (dryRun) {
      return { from: has, to: major, findings: [] };
    }
    await finish(shards, major);
    return undefined;
  }
  const names = shards.map(({ file }) => file.cluster);
  const checked: (Awaited<ReturnType<typeof check>> & { readonly shard: Deployment })[] = [];
  for (const shard of shards) {
    const told = checked.flatMap(({ findings }) => findings);
    checked.push({ shard, ...(await check(shard, options, names, told)) });
    await (shard === home && checkAllJoined(home));
  }
  if (dryRun) {
    say(
      "The cluster would stop while the leader upgrades a copy of its data, and the others fetch it. Nothing has been changed.",
    );
    return { from: has, to: major, findings: checked.flatMap(({ findings }) => findings) };
  }
  for (const { shard, bundles } of checked) {
    await addToList(shard, bundles);
  }
  const needsArchive = options.withoutBackup !== true;
  if (needsArchive) {
    addToResult({ backupBefore: (await Promise.all(shards.map(backUpBefore)))[0] });
  }
  const parts = await Promise.all(checked.map(async (each) => ({ ...each, ...(await survey(each.shard)) })));
  heed(parts.flatMap(({ obstacles }) => obstacles).map(blocking));
  const hasShards = shards.length > 1 || (await shardedNames(home)).length > 0;
  const whenDrained = needsArchive && shards.length > 1 ? () => makeLastPoint(home) : undefined;
  const startedMs = performance.now();
  await reachDecision(parts, { major, needsArchive, hasShards, whenDrained });
  await settledMajor(shards, true);
  await Promise.all(
    shards.map((shard) => recordUpgrade(shard, `PostgreSQL ${has} to ${major}, in place`, startedMs)),
  );
  betweenSteps();
  await finish(shards, major);
}
