/** quorate fleet drain | remove. For each cluster, one change of its members adds the new nodes and removes the old. */

import { livePid, sendSignal, waitForExit } from "@quorate/common";
import { hostPaths, registerClusterName, type Seat } from "@quorate/config/host-config.ts";
import { runningJob } from "@quorate/config/jobs.ts";
import { leaderNode } from "@quorate/control/deployment/observe.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { betweenSteps } from "@quorate/control/interrupt.ts";
import { busyWith } from "@quorate/control/jobs/driver.ts";
import { hasEnded } from "@quorate/control/jobs/runner.ts";
import { lookAtJobs } from "@quorate/control/jobs/store.ts";
import { changeMembers } from "@quorate/control/nodes/membership.ts";
import { done, say, warn } from "@quorate/control/report.ts";
import { Batch, titleOf } from "./batch.ts";
import { removeCluster, seatsFor, whileAwake } from "./clusters.ts";
import { onlyKeptOn } from "./dropped.ts";
import {
  alone,
  changeFleet,
  clusterIn,
  type Fleet,
  type FleetOption,
  hostDir,
  openFleet,
  registerClusterOf,
  type Seated,
} from "./fleet-file.ts";
import { configureHosts } from "./hosts.ts";
import { complaintsOf, type Hindrance } from "./orders.ts";
import { whyNoRoom } from "./placement.ts";
import { type Entry, type Recipe, type Register, withRegister } from "./register.ts";
import { removeSpares } from "./spares.ts";
import { drainSupply } from "./supply.ts";

const staying = ({ draining }: Fleet, { seats }: Seated): Seat[] =>
  seats.filter(({ host }) => !draining.includes(host));
const mustMove = (fleet: Fleet, seated: Seated): boolean =>
  staying(fleet, seated).length < seated.seats.length;

async function withNewSeats(register: Register, seated: Seated, nodes: number, away: readonly string[]) {
  const has = staying(register.fleet, seated).map(({ host }) => host);
  return [...seated.seats, ...(await seatsFor(register, { nodes, has, away }))];
}

/** The new seats are written down. Returns the seats that are left. */
async function moveToNewSeats(
  fleet: Fleet,
  seated: Seated,
  settings: Recipe["settings"],
  away: readonly string[],
): Promise<Seat[]> {
  const seats = staying(fleet, seated);
  const newest = seats.at(-1)?.host ?? "";
  if (away.includes(newest)) {
    throw cliErrors.error(
      "node_unreachable",
      `its new host ${newest} doesn't answer or can't write: repair it, or drain it, too`,
    );
  }
  const supply = drainSupply(fleet, seated, settings, away);
  const { nodes } = supply.shard().file;
  const remove = nodes.filter(({ id }) => fleet.draining.includes(id));
  const add = nodes.filter((node) => !remove.includes(node));
  await whileAwake(supply.shard(), () => changeMembers(supply, { add, remove, purge: true }));
  betweenSteps();
  return seats;
}

async function moveRegisterCluster(before: Fleet, away: readonly string[]): Promise<void> {
  say("moving the fleet's own cluster");
  await withRegister(before, (register) =>
    register.write(async () => {
      const keeper = await withNewSeats(register, registerClusterOf(before), before.nodes, away);
      await changeFleet(before, () => ({ keeper }));
      return undefined;
    }),
  );
  const fleet = openFleet(before);
  await configureHosts(fleet);
  const keeper = await moveToNewSeats(fleet, registerClusterOf(fleet), {}, away);
  await configureHosts(await changeFleet(fleet, () => ({ keeper })));
}

async function moveTenant(register: Register, cluster: string, away: readonly string[]): Promise<void> {
  const { fleet } = register;
  const entry = await register.hold(cluster);
  if (entry?.stage !== "ready") {
    return entry && removeCluster(register, entry);
  }
  say(`moving ${titleOf(entry)}`);
  if (!(await leaderNode(clusterIn(fleet, entry)).catch(() => false))) {
    await removeSpares(register, async () =>
      (await register.spares(entry.recipe)).find((each) => each.cluster === cluster),
    );
    if ((await register.ofCluster(cluster)) === undefined) {
      return;
    }
    throw cliErrors.error(
      "no_leader",
      `it has no leader: see "quorate status --tenant ${entry.name ?? cluster}". If most of its nodes are lost for good, drop it, and use "quorate fleet restore". That may lose the newest commits`,
    );
  }
  const { jobs, isSilent } = await lookAtJobs(clusterIn(fleet, entry));
  const job = runningJob(jobs);
  // One whose command is gone may need this move, and "fleet tend" continues it afterwards.
  if (job !== undefined && !isSilent && !hasEnded(job.runner)) {
    throw busyWith(job);
  }
  // Its name and its limits may change meanwhile.
  const seat = (seats: () => Promise<Seat[]>) =>
    register.write<Entry>(async () => ({
      ...entry,
      ...(await register.ofCluster(cluster)),
      seats: await seats(),
    }));
  const wider = await seat(() => withNewSeats(register, entry, entry.recipe.nodes, away));
  const left = await moveToNewSeats(fleet, wider, entry.recipe.settings, away);
  await seat(async () => left);
}

/** Empties all hosts that are marked as draining. */
export async function moveNodes(
  before: Fleet,
  hindrances: readonly Hindrance[],
  batch: Batch,
): Promise<void> {
  // A host that can't write gets no nodes, but it can still stop those that leave it.
  const away = hindrances
    .filter(({ id, kind }) => kind !== "cannot_write" || !before.draining.includes(id))
    .map(({ id }) => id);
  if (mustMove(before, registerClusterOf(before))) {
    await batch.attempt(registerClusterName, () => moveRegisterCluster(before, away));
  }
  const fleet = openFleet(before);
  const entries = await withRegister(fleet, (register) => register.settled());
  for (const entry of entries.filter((each) => mustMove(fleet, each))) {
    await batch.attempt(titleOf(entry), () =>
      withRegister(fleet, (register) => moveTenant(register, entry.cluster, away)),
    );
  }
}

async function checkRoom(register: Register, id: string, away: readonly string[]): Promise<void> {
  const fleet = { ...register.fleet, draining: [...register.fleet.draining, id] };
  const ready = (await register.all()).filter(({ stage }) => stage === "ready");
  const specs = [{ ...registerClusterOf(fleet), recipe: fleet }, ...ready].map((each) => ({
    nodes: each.recipe.nodes,
    has: staying(fleet, each).map(({ host }) => host),
    away: [...away, ...fleet.draining],
  }));
  const why = whyNoRoom(fleet.hosts, await register.taken(), specs);
  if (why !== undefined) {
    throw cliErrors.error(
      "refused",
      `without ${id}, ${why}: first add or start a host in its zone. Nothing was changed`,
    );
  }
}

async function empty(fleet: Fleet, id: string): Promise<void> {
  if (!fleet.hosts.some((host) => host.id === id)) {
    throw bad(`the fleet has no host ${id}: see "quorate fleet hosts"`);
  }
  const hindrances = await configureHosts(fleet);
  const away = hindrances.map((each) => each.id);
  complaintsOf(hindrances).forEach(say);
  if (!fleet.draining.includes(id)) {
    await withRegister(fleet, (register) => checkRoom(register, id, away));
    await changeFleet(fleet, ({ draining }) => ({ draining: [...draining, id] }));
  }
  const batch = new Batch();
  await moveNodes(openFleet(fleet), hindrances, batch);
  batch.finish();
  for (const { name, cluster } of onlyKeptOn(
    await withRegister(openFleet(fleet), (register) => register.dropped()),
    id,
  )) {
    warn(
      `WARNING: ${id} keeps data of the dropped ${name} (${cluster}) that no backup is known to have. Save it before you erase the host.`,
    );
  }
}

export function drain(id: string, options: FleetOption) {
  return alone(options, async (fleet) => {
    await empty(fleet, id);
    say(
      `${id} has no nodes, and gets no new ones. Send its clients to other gateways, then run: quorate fleet remove ${id}`,
    );
    return done();
  });
}

export function remove(id: string, options: FleetOption) {
  return alone(options, async (fleet) => {
    if (!fleet.former.includes(id)) {
      await empty(fleet, id);
      await changeFleet(fleet, ({ hosts, draining, former }) => ({
        hosts: hosts.filter((host) => host.id !== id),
        draining: draining.filter((each) => each !== id),
        former: [...former, id],
      }));
    }
    await configureHosts(openFleet(fleet));
    const local = livePid(hostPaths(hostDir(fleet, id)).pidFile("agent"));
    if (local !== undefined) {
      sendSignal(local, "SIGTERM");
      await waitForExit(local, { timeoutMs: 150_000 });
    }
    say(
      `${id} is no longer part of the fleet. Stop its service, and erase its directory: that still has keys.`,
    );
    say("fleet.json has changed: renew your safe copy.");
    return done();
  });
}
