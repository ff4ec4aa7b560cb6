/**
 * quorate fleet upgrade. First the shared processes restart, host by host, while every Postgres continues. Then each
 * cluster that is awake restarts node by node. A sleeper starts the installed Postgres when it wakes.
 */
import { randomUUID } from "node:crypto";
import { poll, refreshProgramCopy } from "@quorate/common";
import { registerClusterName } from "@quorate/config/host-config.ts";
import { takeSightings } from "@quorate/control/deployment/observe.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { type Consent, confirmOnShards } from "@quorate/control/leader/consent.ts";
import { perform } from "@quorate/control/operations/index.ts";
import { counted, done, reporter, say } from "@quorate/control/report.ts";
import { workTogether } from "@quorate/control/upgrades/upgrade.ts";
import { Batch, titleOf } from "./batch.ts";
import { whileAwake } from "./clusters.ts";
import {
  alone,
  clusterIn,
  type Fleet,
  type FleetOption,
  registerClusterOf,
  type Seated,
} from "./fleet-file.ts";
import { callHosts, checkUpgradeWindow, greet, order } from "./orders.ts";
import { fleetProvider } from "./provider.ts";
import { withRegister } from "./register.ts";
import { UpgradeProgress } from "./upgrade-progress.ts";

const limits = { timeoutMs: 180_000, intervalMs: 300 };

/** Returns the release that all hosts have. */
async function check(fleet: Fleet): Promise<string> {
  const { greetings, hindrances } = await callHosts(fleet);
  checkUpgradeWindow(greetings);
  const [away] = hindrances;
  if (away !== undefined) {
    throw cliErrors.error("node_unreachable", `an upgrade needs all hosts, but ${away.text}`);
  }
  const all = [...greetings.values()];
  const listed = [...greetings].map(
    ([id, { running, installed }]) => `${id} runs ${running} and has ${installed}`,
  );
  if (new Set(all.map(({ installed }) => installed)).size > 1) {
    throw bad(`first install the same release on every host: ${listed.join("; ")}`);
  }
  if (!workTogether(all.flatMap(({ running, installed }) => [running, installed]))) {
    throw bad(`an upgrade goes one minor version at a time: ${listed.join("; ")}`);
  }
  await Promise.all(fleet.hosts.map(({ id }) => order(fleet, id, "restart", { dryRun: true })));
  say(listed.join("\n"));
  return all[0]?.installed ?? "";
}

/** Returns when every node that answered before answers again. */
async function restartHost(fleet: Fleet, id: string, clusters: readonly Seated[]): Promise<void> {
  const answers = async ({ cluster, seats }: Seated): Promise<boolean> => {
    const here = seats.filter(({ host }) => host === id);
    return (
      here.length > 0 &&
      (await takeSightings(clusterIn(fleet, { cluster, seats: here })))[0]?.status !== undefined
    );
  };
  const served: Seated[] = [];
  for (const each of clusters) {
    if (await answers(each)) {
      served.push(each);
    }
  }
  const before = await greet(fleet, id);
  await order(fleet, id, "restart", { dryRun: false });
  const isBack = async () => {
    const now = await greet(fleet, id).catch(() => before);
    return now.run !== before.run && now.isReady && now;
  };
  const { running, keptOld = [] } = await poll(isBack, {
    ...limits,
    what: `the processes of ${id} to restart (see log/ there)`,
  });
  if (keptOld.length > 0) {
    throw cliErrors.error(
      "refused",
      `${id} couldn't give its PostgreSQL to ${counted(keptOld.length, "node")}: see log/agent.log there, then run the command again`,
    );
  }
  for (const each of served) {
    const isDone = async () =>
      (await answers(each)) || !(await greet(fleet, id)).served.includes(each.cluster);
    await poll(isDone, { ...limits, what: `${id} to serve ${each.cluster} (see log/sidecars.log there)` });
  }
  say(`${id} runs Quorate ${running}`);
}

/** False: no Postgres of it runs. */
async function restartCluster(fleet: Fleet, seated: Seated, title: string): Promise<boolean> {
  const cluster = clusterIn(fleet, seated);
  const sightings = await takeSightings(cluster);
  if (sightings.every(({ status }) => status?.postgres === "stopped")) {
    return false;
  }
  say(`restarting ${title}`);
  const ids = sightings.filter(({ status }) => status?.operatorStopped !== true).map(({ id }) => id);
  const target = {
    tenant: seated.cluster,
    open: async () => ({ ...cluster, provider: fleetProvider(fleet) }),
  };
  const caller = { kind: "program", id: randomUUID(), by: "fleet upgrade" } as const;
  // The command has asked for consent. The hosts run the new release by now, so no database can stay behind.
  await whileAwake(cluster, () =>
    perform("cluster restart", target, { ids, acceptLoss: true }, reporter(), caller),
  );
  return true;
}

async function restartAll(fleet: Fleet, progress: UpgradeProgress): Promise<void> {
  const entries = await withRegister(fleet, (register) => register.createTables().then(() => register.all()));
  for (const { id } of fleet.hosts) {
    await progress.once(`host ${id}`, () => restartHost(fleet, id, [registerClusterOf(fleet), ...entries]));
  }
  // If the new Postgres can't start, it ends here, before any tenant is touched.
  await progress.once(registerClusterName, () =>
    restartCluster(fleet, registerClusterOf(fleet), registerClusterName),
  );
  const batch = new Batch();
  let sleepers = 0;
  for (const { cluster, name } of entries) {
    const title = titleOf({ cluster, name });
    const restart = () =>
      withRegister(fleet, async (register) => {
        const entry = await register.hold(cluster);
        if (entry?.stage === "ready" && !(await restartCluster(fleet, entry, title))) {
          sleepers++;
        }
      });
    await batch.attempt(title, () => progress.once(cluster, restart));
  }
  batch.finish();
  say(
    `The fleet is upgraded. ${counted(sleepers, "database")} stayed suspended, and will wake with the new programs.`,
  );
}

/** A sleeper has no leader, and so nothing to lose. */
async function confirmLosses(fleet: Fleet, consent: Consent): Promise<void> {
  const batch = new Batch();
  for (const entry of await withRegister(fleet, (register) => register.all())) {
    await batch.attempt(titleOf(entry), () => confirmOnShards([clusterIn(fleet, entry)], consent));
  }
  batch.finish();
}

export function upgrade(options: FleetOption & Consent & { readonly dryRun?: boolean }) {
  return alone(options, async (fleet) => {
    refreshProgramCopy();
    const release = await check(fleet);
    await (UpgradeProgress.isUnfinished(fleet.dir) || confirmLosses(fleet, options));
    if (options.dryRun === true) {
      say("One host after the other, then each database that is awake. Nothing has been changed.");
      return done();
    }
    const progress = new UpgradeProgress(fleet.dir, release);
    await progress.keptDuring(() => restartAll(fleet, progress));
    return done();
  });
}

/** Part of quorate fleet tend. It waits for hosts that are away. */
export async function continueUpgrade(fleet: Fleet): Promise<void> {
  if (!UpgradeProgress.isUnfinished(fleet.dir)) {
    return;
  }
  const progress = new UpgradeProgress(fleet.dir, await check(fleet));
  if (!progress.isResumed) {
    throw bad('the hosts have got another release since it began: run "quorate fleet upgrade"');
  }
  say('continuing "quorate fleet upgrade"');
  await progress.keptDuring(() => restartAll(fleet, progress));
}
