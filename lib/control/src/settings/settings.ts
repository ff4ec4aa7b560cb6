/**
 * quorate cluster set: PostgreSQL reads the new values on each node, then the leader commits them to the cluster's
 * record. Each node loads them, restarts if it must, and shows them. If one can't, the old values come back everywhere.
 */

import { isDeepStrictEqual } from "node:util";
import { codeOf, hostPort, messageOf } from "@quorate/common";
import { type LocalServer, localQuery } from "@quorate/common/postgres/local-sql.ts";
import { bundlesSetting } from "@quorate/config/bundles/list.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { NodeId } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { z } from "zod";
import { differencesOf, lineOf, planChanges, settingItems } from "../declared/plan.ts";
import { type Deployment, filesOf, type Shard } from "../deployment/deployment.ts";
import { askLeader, leaderNode } from "../deployment/observe.ts";
import { coveredShards } from "../deployment/shard-set.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { checkJob, commitStep, finalError, isResumed, recall, remember } from "../jobs/steps.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { type ChangeOptions, withSession } from "../nodes/cohort.ts";
import { restartAll, startAgain, whole } from "../nodes/rolling.ts";
import { addToResult, say, showSteps } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import { sectionLines, sectionValues } from "./gateway-words.ts";
import { lowerLimits } from "./lower-limits.ts";

export type SettingsChange = { readonly value: Settings; readonly unset: readonly string[] };

/** With `restart: false`, a rollout that needs a restart stays open, and the next change of the settings finishes it. */
type SettingsOptions = ChangeOptions & { readonly restart?: boolean; readonly onChange?: () => void };

type Rollout = {
  readonly session: CohortSession;
  readonly cluster: Shard;
  readonly names: string[];
  readonly mayRestart: boolean;
};

type Stored = Pick<ClusterRecord, "settings" | "previousSettings">;

const addressOf = ({ host, grpcPort }: NodeStatus): string => hostPort(host, grpcPort);

/** It has data, should run, and can't. */
const isDown = ({ operatorStopped, postgres }: NodeStatus): boolean =>
  !operatorStopped && (postgres === "failed" || postgres === "crashed");

async function check(session: CohortSession, settings: Settings, without: string[] = []): Promise<void> {
  for (const status of session.statuses()) {
    await manage(addressOf(status), "checkSettings", { settings, without });
  }
}

/** The newest copy; without a leader, too. */
async function recordOf(session: CohortSession) {
  const all = await Promise.all(session.statuses().map((status) => manage(addressOf(status), "record", {})));
  return all.reduce((newest, each) => (each.version > newest.version ? each : newest));
}

function inWords({ name, value }: ReplyOf<"showSettings">[number]): string {
  if (name === bundlesSetting) {
    return value === null ? "no added extension" : `the extensions ${value}`;
  }
  return `${name} = ${value ?? "nothing"}`;
}

/** Returns the nodes that couldn't be asked. */
async function rollOut(
  { session, cluster, names, mayRestart }: Rollout,
  version: number,
  settings: Settings,
): Promise<NodeId[]> {
  const leader = leaderAmong(session.statuses())?.node;
  const running = session
    .statuses()
    .filter(({ postgres, consistent }) => postgres === "running" && consistent);
  const show = (status: NodeStatus) => manage(addressOf(status), "showSettings", { version, names });
  const tell = (node: NodeId, shown: ReplyOf<"showSettings">): void =>
    say(`${node} shows ${shown.map(inWords).join(", ")}`);
  const high = new Map<NodeId, string[]>();
  const pending = new Set<string>();
  for (const status of running.sort((a, b) => Number(a.node === leader) - Number(b.node === leader))) {
    let shown = await show(status);
    const waiting = mayRestart ? [] : shown.filter(({ needsRestart, isHigh }) => needsRestart || isHigh);
    if (waiting.length > 0) {
      tell(status.node, shown);
      waiting.forEach(({ name }) => void pending.add(name));
      continue;
    }
    if (shown.some(({ needsRestart }) => needsRestart)) {
      await restartAll(session, cluster, [status.node], {});
      shown = await show(status);
    }
    if (shown.some(({ needsRestart }) => needsRestart)) {
      throw cliErrors.error("refused", `${status.node} has restarted, but still has an old value`);
    }
    const limits = shown.filter(({ isHigh }) => isHigh).map(({ name }) => name);
    if (limits.length > 0) {
      high.set(status.node, limits);
    } else {
      tell(status.node, shown);
    }
  }
  if (high.size > 0) {
    await lowerLimits(session, cluster, high);
  }
  for (const status of running.filter(({ node }) => high.has(node))) {
    const shown = await show(status);
    const stays = shown.find(({ isHigh }) => isHigh);
    if (stays !== undefined) {
      throw cliErrors.error(
        "refused",
        `${status.node} still needs ${stays.name} = ${stays.value}. "quorate cluster settings" shows whether the leader has a value of its own`,
      );
    }
    tell(status.node, shown);
  }
  const missed = cluster.file.nodes
    .map(({ id }) => id)
    .filter((id) => !running.some(({ node }) => node === id));
  if (pending.size > 0) {
    say(
      `A restart is pending for ${[...pending].join(", ")}. To restart the nodes, repeat the command without --no-restart.`,
    );
    return missed;
  }
  await askLeader(cluster, "putSettings", { from: settings, to: settings, missed });
  return missed;
}

/** Returns what became of it, in words. */
async function takeBack(rollout: Rollout, from: Settings, to: Settings): Promise<string> {
  let version: number;
  try {
    await check(rollout.session, to);
    ({ version } = await askLeader(rollout.cluster, "putSettings", { from, to }));
  } catch (error) {
    // What has stopped the rollout has been said already, and usually it stops this, too.
    const isSilence = /^(rpc_|node_unreachable)/.test(codeOf(error) ?? "");
    return `The new settings stay (${isSilence ? "a node doesn't answer" : messageOf(error)}): fix the reason, and run the command again`;
  }
  return rollOut(rollout, version, to).then(
    (missed) =>
      missed.length === 0
        ? "The old settings are back on all nodes, and every node runs with them"
        : `The old settings are back, but ${missed.join(", ")} can't confirm them`,
    (error: unknown) => `The old settings are back, but ${messageOf(error)}`,
  );
}

/** `names` also has those of a rollout that hasn't ended, because this one finishes it. */
function rolloutOf({ settings: from, previousSettings }: Stored, { value, unset }: SettingsChange) {
  const to = Object.fromEntries(
    Object.entries({ ...from, ...value }).filter(([name]) => !unset.includes(name)),
  );
  const old = previousSettings ?? from;
  const differing = Object.keys({ ...old, ...from }).filter(
    (name) => !isDeepStrictEqual(old[name], from[name]),
  );
  return { from, to, old, names: [...new Set([...Object.keys(value), ...unset, ...differing])] };
}

/** Returns the settings for which that server would have to restart. A value that it shows already needs no restart. */
export async function restartingNames(
  server: LocalServer,
  stored: Stored,
  wanted: SettingsChange,
): Promise<string[]> {
  const { from, to, names } = rolloutOf(stored, wanted);
  const fresh = names.filter(
    (name) => wanted.unset.includes(name) || String(from[name]) !== String(to[name]),
  );
  // A limit that is being lowered isn't pending to PostgreSQL, because the node keeps it as high as its log needs.
  const sql = `select w.key from pg_settings s join json_each_text($1) w on lower(s.name) = w.key
    where context = 'postmaster' and case when $2::jsonb ? w.key or w.key ~ '^max_'
      then w.value is distinct from current_setting(s.name) else pending_restart end`;
  const values = [Object.fromEntries(names.map((name) => [name, to[name] ?? null])), fresh];
  const options = { values: values.map((each) => JSON.stringify(each)), applicationName: "quorate settings" };
  return (await localQuery(server, sql, options)).map(({ key }) => String(key));
}

function plannedChanges(
  cluster: Deployment,
  { settings, previousSettings }: Stored,
  { value, unset }: SettingsChange,
) {
  const inFiles = filesOf(cluster).holdsSettings
    ? unset.map((name) => [name, "(the nodes' own value, if any)"])
    : [];
  const present = [...settingItems(Object.fromEntries(inFiles)), ...settingItems(settings, previousSettings)];
  return planChanges(settingItems(value), [present], ({ name }) => unset.includes(name));
}

async function showPlan(
  session: CohortSession,
  cluster: Deployment,
  wanted: SettingsChange,
  mayRestart: boolean,
) {
  const stored = await recordOf(session);
  const statuses = session.statuses();
  const node = leaderAmong(statuses) ?? statuses.find(({ consistent }) => consistent);
  const place = node && { host: node.host, ports: { grpc: node.grpcPort, postgres: node.pgPort } };
  const restarting = place
    ? await withSocketOf(place, (server) => restartingNames(server, stored, wanted))
    : [];
  const changes = plannedChanges(cluster, stored, wanted).flatMap((each) =>
    differencesOf(each, restarting.includes(each.name)),
  );
  const restart = mayRestart
    ? "restart each node, the leader last and after it has handed over"
    : "reload each node, and leave the restart for later";
  const last = changes.some(({ restarts }) => restarts) ? restart : "reload each node; none has to restart";
  const steps =
    changes.length === 0
      ? ["keep the settings, which have these values already"]
      : [...changes.map(lineOf), last];
  return { ...showSteps(steps), changes };
}

async function change(
  session: CohortSession,
  cluster: Deployment,
  wanted: SettingsChange,
  options: SettingsOptions,
) {
  const [{ unset }, mayRestart] = [wanted, options.restart !== false];
  if (isResumed() && !session.statuses().some(isDown)) {
    // A node that an earlier runner is restarting would count as away.
    await whole(session, "the settings were being rolled out").catch(() => undefined);
  }
  const stored = await recordOf(session);
  const { from, to, old, names } = rolloutOf(stored, wanted);
  const files = filesOf(cluster);
  await check(session, to, files.holdsSettings ? [...unset] : []).catch((error: unknown) => {
    throw bad(`${messageOf(error).replace(/\.$/, "")}. Nothing was changed`);
  });
  if (options.dryRun === true) {
    return showPlan(session, cluster, wanted, mayRestart);
  }
  if (plannedChanges(cluster, stored, wanted).length > 0) {
    options.onChange?.();
  }
  const rollout = { session, cluster, names, mayRestart };
  const failureKey = `why the settings of ${cluster.file.cluster} go back`;
  const failure = recall(failureKey, z.string());
  if (failure !== undefined) {
    throw finalError(`${failure}. ${await takeBack(rollout, from, old)}`);
  }
  const subject = isDeepStrictEqual(names, [bundlesSetting]) ? "the list of extensions" : "the settings";
  await commitStep(`${subject} of ${cluster.file.cluster}`);
  if (files.unsetSettings(unset)) {
    // Nodes that can't start may need just that.
    await Promise.all(
      session
        .statuses()
        .filter(isDown)
        .map(({ node }) => startAgain(session, node)),
    );
    await whole(session, "the nodes' own settings were changed");
  }
  const { version } = await askLeader(cluster, "putSettings", { from, to });
  say(`the cluster has stored ${subject}`);
  betweenSteps();
  const missed = await rollOut(rollout, version, to).catch(async (error: unknown) => {
    // A runner that was stopped takes nothing back. Without a leader, takeBack() says what stays.
    await remember(failureKey, messageOf(error)).catch(checkJob);
    say(`${messageOf(error)}; putting the old settings back`);
    // What hinders the new value, such as a node's own, often hinders the old one, too.
    const outcome = (await takeBack(rollout, to, old)).replace(
      messageOf(error),
      "the same problem blocks the old settings",
    );
    throw finalError(`${messageOf(error)}. ${outcome}`);
  });
  if (missed.length > 0) {
    throw cliErrors.error(
      "node_unreachable",
      `the settings are stored, but ${missed.join(", ")} can't confirm them now. A node that comes back applies them automatically`,
    );
  }
}

/** For one shard only, and also for the list of bundles. */
export function changeShardSettings(shard: Deployment, wanted: SettingsChange) {
  return withSession(shard, (session) => change(session, shard, wanted, {}));
}

export async function changeSettings(
  cluster: Deployment,
  { value, unset }: SettingsChange,
  options: SettingsOptions,
) {
  if (Object.keys(value).length + unset.length === 0) {
    throw bad("say what to change: --value name=value, or --unset name");
  }
  const wanted = { value, unset };
  if ([...Object.keys(value), ...unset].includes(bundlesSetting)) {
    throw bad(`${bundlesSetting} is changed with "quorate extension add", "update" and "remove"`);
  }
  const shards = await coveredShards(cluster);
  const many = shards.length > 1;
  // Nothing is changed unless all shards can take part.
  await Promise.all(many ? shards.map(leaderNode) : []);
  if (options.dryRun === true) {
    return withSession(cluster, (session) => change(session, cluster, wanted, options));
  }
  addToResult({ changed: false });
  const onChange = (): void => addToResult({ changed: true });
  for (const shard of shards) {
    await withSession(shard, (session) => change(session, shard, wanted, { ...options, onChange })).catch(
      (error: unknown) => {
        if (shard !== shards[0] && shard !== cluster) {
          say(
            `The shards before ${shard.file.cluster} have the new settings. Run the command again, so that all have the same.`,
          );
        }
        throw error;
      },
    );
  }
}

type Sources = Readonly<Record<string, ReplyOf<"settingSources">>>;

/** Each value appears once: as a line if all nodes run with what the cluster has stored, and otherwise in the table. */
export function settingLines(
  settings: Settings,
  sources: Sources,
  ofGateways: readonly string[] = [],
): string[] {
  const found = Object.values(sources).flat();
  const isStored = ({ source }: (typeof found)[number]): boolean => source === "cluster set";
  const isUniform = (name: string): boolean =>
    name in settings &&
    found.every(
      (each) =>
        each.name !== name ||
        (isStored(each) && each.running === undefined && each.value === String(settings[name])),
    );
  const lines = Object.entries(settings)
    .filter(
      ([name, value]) =>
        isUniform(name) ||
        !found.some((each) => each.name === name && isStored(each) && each.value === String(value)),
    )
    .map(([name, value]) => `${name} = ${value}`)
    .sort();
  const cells = Object.entries(sources).flatMap(([node, all]) =>
    all
      .filter(({ name }) => !isUniform(name))
      .map(({ name, value, source, basis, running }) => {
        const shown = running === undefined ? value : `${value} (${running} until a restart)`;
        return { node, row: [name, shown, source], basis };
      }),
  );
  const rows = [...Map.groupBy(cells, ({ row }) => row.join("\n"))]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([, same]) => {
      const [name = "", value = "", source = ""] = same[0]?.row ?? [];
      const basis = same[0]?.basis;
      return [name, value, same.map(({ node }) => node).join(","), basis ? `${source}: ${basis}` : source];
    });
  return [
    ...(Object.keys(settings).length + ofGateways.length === 0
      ? ['Nothing has been set with "quorate cluster set".']
      : [...lines, ...ofGateways]),
    ...(rows.length === 0 ? [] : ["", ...formatTable([["SETTING", "VALUE", "NODES", "FROM"], ...rows])]),
  ];
}

/** quorate cluster settings. A node that doesn't answer is left out. */
export async function listSettings(cluster: Shard, options: { sources?: boolean } = {}) {
  const { record, nodes } = await withSession(cluster, async (session) => {
    const asked = session.statuses().map((status) =>
      manage(addressOf(status), "settingSources", {}).then(
        (all) => [[status.node, all] as const],
        () => [],
      ),
    );
    const sources = (await Promise.all(asked)).flat().sort(([a], [b]) => (a < b ? -1 : 1));
    return { record: await recordOf(session), nodes: Object.fromEntries(sources) };
  });
  say(settingLines(record.settings, nodes, sectionLines(record)).join("\n").trim());
  const settings = { ...record.settings, ...sectionValues(record) };
  return options.sources === true ? { settings, nodes } : settings;
}
