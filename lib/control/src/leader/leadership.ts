/** quorate leader prefer, pause-failover and resume-failover (docs/production.md). Each covers all shards. */
import { formatDuration, messageOf } from "@quorate/common";
import { defaultReturnAfterSeconds, type RecordedPreference } from "@quorate/config/leadership.ts";
import { changeProblem, newestLeadership, parseRuleset, pauseLeftMs } from "@quorate/consensus";
import { manage } from "@quorate/proto/management.ts";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode, takeSightings, whyNoneAnswers } from "../deployment/observe.ts";
import { coveredShards, listedShards, openShard } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { recordEvent } from "../status/events.ts";
import { sayPreference } from "../status/leadership-advice.ts";

const askTimeoutMs = 5_000;

async function statusesOf(shard: Shard) {
  const sightings = await takeSightings(shard);
  const statuses = sightings.flatMap(({ status }) => status ?? []);
  if (statuses.length === 0) {
    throw whyNoneAnswers(
      shard,
      sightings.map(({ condition }) => condition),
    );
  }
  return statuses;
}

/** The leader tells the other members by itself, but doesn't wait for them, and may not know the observers. */
export async function spreadRecord({ file }: Shard): Promise<void> {
  await Promise.allSettled(
    file.nodes.map((node) => manage(grpcAddress(node), "refreshRecord", {}, askTimeoutMs)),
  );
}

async function shardsOf(cluster: Deployment, isForAll: boolean): Promise<Deployment[]> {
  return isForAll ? coveredShards(cluster) : [cluster];
}

/** Before any shard is changed. */
async function check(shards: readonly Shard[]): Promise<void> {
  for (const shard of shards) {
    await leaderNode(shard);
  }
}

const nameOf = ({ file }: Shard): string => (file.shards === undefined ? "" : `${file.cluster}: `);

/** These decisions explain later why a leader changed, or why it didn't. */
const audit = (shard: Shard, row: string, outcome: string): Promise<number> =>
  recordEvent(shard, {
    by: "operator",
    kind: "planned",
    row,
    reason: "requested by an operator",
    outcome,
    ok: true,
    durationMs: 0,
  });

export type PreferenceChange = {
  readonly zone?: string;
  readonly priority?: Readonly<Record<string, number>>;
  /** In seconds. */
  readonly returnAfter?: number;
  /** What was set before is forgotten. */
  readonly reset?: boolean;
};

/** Pure. `ids`: the shard's nodes. */
export function changedPreference(
  before: RecordedPreference,
  change: PreferenceChange,
  ids: readonly string[],
): RecordedPreference {
  const kept: RecordedPreference = change.reset === true ? {} : before;
  const priorities = Object.entries({ ...kept.priorities, ...change.priority }).filter(
    ([id, priority]) => ids.includes(id) && priority !== 0,
  );
  return {
    zone: change.zone ?? kept.zone,
    priorities: priorities.length === 0 ? undefined : Object.fromEntries(priorities),
    returnAfterSeconds: change.returnAfter ?? kept.returnAfterSeconds,
  };
}

function checkNames(shards: readonly Shard[], { zone, priority = {} }: PreferenceChange): void {
  const voters = shards.flatMap(({ file }) => file.nodes.filter(({ observer }) => observer !== true));
  const stranger = Object.keys(priority).find((id) => !voters.some((node) => node.id === id));
  if (stranger !== undefined) {
    throw bad(
      `${stranger} is not a node that can lead: choose among ${voters.map(({ id }) => id).join(", ")}`,
    );
  }
  const zones = new Set(voters.map((node) => node.zone));
  if (zone !== undefined && !zones.has(zone)) {
    throw bad(`no node that can lead is in the zone ${zone}: choose among ${[...zones].join(", ")}`);
  }
}

async function putPreference(shard: Shard, change: PreferenceChange): Promise<void> {
  const { leadership } = await askLeader(shard, "record", {});
  const ids = shard.file.nodes.map(({ id }) => id);
  const preference = changedPreference(leadership ?? {}, change, ids);
  await askLeader(shard, "putPreference", { from: leadership?.version ?? 0, preference });
  await spreadRecord(shard);
}

/** Without a change it only shows. */
export async function prefer(cluster: Deployment, isForAll: boolean, change: PreferenceChange) {
  const shards = await shardsOf(cluster, isForAll);
  if (Object.keys(change).length > 0) {
    cluster.provider.checkPreferenceChange?.();
    checkNames(shards, change);
    await check(shards);
    for (const shard of shards) {
      await putPreference(shard, change);
    }
  }
  const shown = [];
  for (const shard of shards) {
    const newest = newestLeadership(await statusesOf(shard));
    const { zone = null, priorities = {} } = newest ?? {};
    const returnAfterSeconds =
      newest === undefined ? defaultReturnAfterSeconds : (newest.returnAfterMs ?? 0) / 1_000;
    const preference = { zone, priorities, returnAfterSeconds };
    const text = sayPreference(preference) ?? "No node is preferred as the leader.";
    if (Object.keys(change).length > 0) {
      await audit(shard, "prefer", text);
    }
    say(`${nameOf(shard)}${text}`);
    shown.push({ shard: shard.file.cluster, ...preference });
  }
  return { shards: shown };
}

/** A new shard's leader should be where the others are. That is worth no failure. */
export async function inheritPreference(home: Shard, name: string): Promise<void> {
  try {
    const added = await openShard(home, name);
    const { zone, returnAfterMs = 0 } = newestLeadership(await statusesOf(home)) ?? {};
    if (zone !== undefined && newestLeadership(await statusesOf(added)) === undefined) {
      await putPreference(added, { zone, returnAfter: returnAfterMs / 1_000 });
    }
  } catch (error) {
    warn(`warning: ${name} may prefer no zone (${messageOf(error)}): see "quorate leader prefer"`);
  }
}

/** A pause holds if the nodes that don't know of it can't elect a leader among themselves. */
async function checkPauseIsKnown(shard: Shard, id: string): Promise<void> {
  const statuses = await statusesOf(shard);
  const knowing = statuses.filter(({ leadership }) => leadership?.pause?.id === id);
  const parsed = parseRuleset(knowing.find(({ state }) => state === "leader")?.ruleset?.text ?? "");
  const others = (parsed.ok ? parsed.ruleset.cohort : []).filter(
    (each) => !knowing.some(({ node }) => node === each.id),
  );
  const ids = new Set(others.map((each) => each.id));
  if (!parsed.ok || changeProblem([parsed.ruleset], ids) === null) {
    throw cliErrors.error(
      "node_unreachable",
      `${nameOf(shard)}the pause is stored, but too few nodes have confirmed it, so a failover may still happen. See "quorate status", and run the command again`,
    );
  }
}

export async function pauseFailover(cluster: Deployment, isForAll: boolean, seconds: number) {
  const shards = await shardsOf(cluster, isForAll);
  await check(shards);
  for (const shard of shards) {
    const id = await askLeader(shard, "pauseFailover", { seconds });
    await spreadRecord(shard);
    await audit(
      shard,
      "pause-failover",
      `automatic failover is paused for ${formatDuration(seconds * 1_000)}`,
    );
    await checkPauseIsKnown(shard, id);
    say(`${nameOf(shard)}Automatic failover is paused for ${formatDuration(seconds * 1_000)}.`);
  }
  say(
    'If a leader fails meanwhile, writes stop until it is back, or until "quorate failover" or "quorate leader resume-failover".',
  );
  return { shards: shards.map(({ file }) => file.cluster), seconds };
}

/** One node's word is enough, and no leader is needed. False: there was no pause. */
async function endPause(shard: Shard): Promise<boolean> {
  const statuses = await statusesOf(shard);
  const id = newestLeadership(statuses)?.pause?.id;
  if (id === undefined) {
    return false;
  }
  await Promise.allSettled(
    shard.file.nodes.map((node) => manage(grpcAddress(node), "endPause", { id }, askTimeoutMs)),
  );
  if (pauseLeftMs(await statusesOf(shard)) > 0) {
    throw cliErrors.error("node_unreachable", 'no node has ended the pause: see "quorate status"');
  }
  return pauseLeftMs(statuses) > 0;
}

/** A shard that is down doesn't keep the others paused. */
export async function resumeFailover(cluster: Deployment, isForAll: boolean) {
  const resumed: string[] = [];
  const problems: string[] = [];
  for (const shard of isForAll ? await listedShards(cluster) : [cluster]) {
    try {
      const wasPaused = await endPause(shard);
      if (wasPaused) {
        await audit(shard, "resume-failover", "automatic failover is on again");
      }
      say(`${nameOf(shard)}Automatic failover ${wasPaused ? "is on again" : "was not paused"}.`);
      resumed.push(...(wasPaused ? [shard.file.cluster] : []));
    } catch (error) {
      problems.push(`${nameOf(shard)}${messageOf(error)}`);
    }
  }
  if (problems.length > 0) {
    throw cliErrors.error("node_unreachable", problems.join("\n"));
  }
  return { resumed };
}
