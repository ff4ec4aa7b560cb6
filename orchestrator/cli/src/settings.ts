/**
 * quorate cluster set: first PostgreSQL itself reads the new values, then they are written, and then one node after the
 * other restarts with them. If one can't, the old values come back everywhere.
 */
import { existsSync } from "node:fs";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { defaultSettings, protectedSettings } from "@quorate/config/postgres-settings.ts";
import type { NodeId } from "@quorate/consensus";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import type { CohortSession } from "@quorate/orchestrator/shell/cohort-session.ts";
import type { NodeStatus } from "@quorate/proto";
import { leaderAmong } from "./cluster/bring-up-step.ts";
import { type OpenCluster, openCluster, paths } from "./cluster/files.ts";
import { changedSettings, type Settings, type SettingsChange, writeSettings } from "./cluster/membership.ts";
import { type ChangeOptions, withSession } from "./cohort.ts";
import { cliErrors } from "./error-codes.ts";
import { betweenSteps } from "./interrupt.ts";
import { restartAll, rollingRestart, startAgain, whole } from "./rolling.ts";
import { say } from "./voice.ts";

const askTimeoutMs = 20_000;

/** Followers can't replay the log of a server that allows more of these. How pg_controldata calls them. */
const neverLowered: Readonly<Record<string, string>> = {
  max_connections: "max_connections",
  max_locks_per_transaction: "max_locks_per_xact",
  max_prepared_transactions: "max_prepared_xacts",
  max_wal_senders: "max_wal_senders",
  max_worker_processes: "max_worker_processes",
};

/** What PostgreSQL makes of this setting beside these others. Rejects if it refuses one of them. Starts no server. */
export async function understood(binDir: string, settings: Settings, name: string): Promise<string> {
  const given = Object.entries({ config_file: "/dev/null", ...settings });
  const values = given.flatMap(([each, value]) => ["-c", `${each}=${value}`]);
  // The data directory must exist, but is not looked at. This must be the first option if root runs it.
  const { stdout } = await run(path.join(binDir, "postgres"), ["-C", name, "-D", "/", ...values], {
    env: { LC_ALL: "C" },
    timeoutMs: askTimeoutMs,
  }).catch((error: unknown) => {
    throw orchestratorErrors.error("bad_option", refusalIn(messageOf(error)));
  });
  return stdout.trim();
}

/** FATAL and its hint, without the times. */
export function refusalIn(output: string): string {
  const said = [...output.matchAll(/\b(?:FATAL|DETAIL|HINT): +(.+)/g)].map(([, text = ""]) => text);
  return said.length === 0 ? output : said.join("; ");
}

/** The highest that the data of any node was used with. */
async function usedWith({ dir, file }: OpenCluster, name: string): Promise<number> {
  const data = file.nodes.map(({ id }) => path.join(paths.node(dir, id), "data"));
  const found = await Promise.all(
    data.filter(existsSync).map(async (directory) => {
      const program = path.join(file.binDir, "pg_controldata");
      const told = await run(program, ["-D", directory], { env: { LC_ALL: "C" } }).catch(() => undefined);
      return Number(new RegExp(`^${neverLowered[name]} setting: +(\\d+)`, "m").exec(told?.stdout ?? "")?.[1]);
    }),
  );
  return Math.max(0, ...found.filter(Number.isFinite));
}

async function check(cluster: OpenCluster, change: SettingsChange): Promise<void> {
  const names = [...Object.keys(change.value), ...change.unset];
  const safe = names.find((name) => protectedSettings.has(name));
  if (safe !== undefined) {
    throw orchestratorErrors.error(
      "bad_option",
      `${safe} can't be changed, because the cluster's safety depends on it`,
    );
  }
  const { binDir, nodes } = cluster.file;
  for (const { id } of nodes) {
    const after = { ...defaultSettings, ...changedSettings(cluster.dir, id, change) };
    await understood(binDir, after, "work_mem").catch((error: unknown) => {
      throw orchestratorErrors.error(
        "bad_option",
        `PostgreSQL refuses the settings of ${id}: ${messageOf(error)}. Nothing was changed`,
      );
    });
    for (const name of names.filter((each) => each in neverLowered)) {
      const [wanted, used] = [Number(await understood(binDir, after, name)), await usedWith(cluster, name)];
      if (wanted < used) {
        throw orchestratorErrors.error(
          "bad_option",
          `${name} is ${used} and can only be raised, because followers can't replay the log of a server with a higher value`,
        );
      }
    }
  }
}

export async function changeSettings(
  dir: string,
  change: SettingsChange,
  options: ChangeOptions,
): Promise<void> {
  const cluster = openCluster(dir);
  if (Object.keys(change.value).length + change.unset.length === 0) {
    throw orchestratorErrors.error("bad_option", "say what to change: --value name=value, or --unset name");
  }
  await check(cluster, change);
  if (options.dryRun !== true) {
    return withSession(cluster, (session) => apply(session, cluster, change));
  }
  if (options.json !== true) {
    for (const [name, value] of Object.entries(change.value)) {
      say(`${name} = ${value} on every node; then`);
    }
    for (const name of change.unset) {
      say(`${name} as it is without a setting, on every node; then`);
    }
  }
  await rollingRestart(dir, [], options);
}

/** It has data, should run, and doesn't. */
function isDown({ operatorStopped, postgres }: NodeStatus): boolean {
  return !operatorStopped && !["running", "absent", "cloning"].includes(postgres);
}

async function apply(session: CohortSession, cluster: OpenCluster, change: SettingsChange): Promise<void> {
  const before = session.statuses();
  const down = before.filter(isDown).map(({ node }) => node);
  // Nodes that can't start may need just these settings. Otherwise one node after the other may go down.
  if (down.length === 0) {
    await whole(session, "new settings need a complete cluster");
  }
  const putBack = writeSettings(cluster, change);
  betweenSteps();
  try {
    await startThenRestart(
      session,
      cluster,
      down,
      cluster.file.nodes.map(({ id }) => id),
    );
  } catch (error) {
    const problem = messageOf(error);
    if (down.length > 0) {
      throw cliErrors.error("refused", `${problem}. The new settings are written on all nodes`);
    }
    const names = [...Object.keys(change.value), ...change.unset];
    if (
      leaderAmong(session.statuses())?.node !== leaderAmong(before)?.node &&
      names.some((name) => name in neverLowered)
    ) {
      throw cliErrors.error(
        "refused",
        `${problem}. The new settings stay, because a leader has run with them`,
      );
    }
    putBack();
    const pids = new Map(before.map(({ node, pid }) => [node, pid]));
    const touched = session.statuses().filter(({ node, pid }) => pid !== pids.get(node));
    const stopped = touched.filter(isDown).map(({ node }) => node);
    say(`${problem}; putting the old settings back`);
    const still = await startThenRestart(
      session,
      cluster,
      stopped,
      touched.map(({ node }) => node),
    ).then(
      () => "and every node runs with them",
      (again: unknown) => `but ${messageOf(again)}`,
    );
    throw cliErrors.error("refused", `${problem}. The old settings are back on all nodes, ${still}`);
  }
}

/** First those that are down, all at once: without them there may be no leader. */
async function startThenRestart(
  session: CohortSession,
  cluster: OpenCluster,
  down: readonly NodeId[],
  all: readonly NodeId[],
): Promise<void> {
  if (down.length > 0) {
    await Promise.all(down.map((id) => startAgain(session, id)));
    await whole(session, `${down.join(", ")} started`);
  }
  const others = all.filter((id) => !down.includes(id));
  if (others.length > 0) {
    await restartAll(session, cluster, others, {});
  }
}
