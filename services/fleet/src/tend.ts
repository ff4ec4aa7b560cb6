/** quorate fleet tend: all that a fleet needs from time to time. It never decides that a host is dead. */

import { registerClusterName } from "@quorate/config/host-config.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import { done, say } from "@quorate/control/report.ts";
import { finishBackupMove } from "./backups.ts";
import { Batch, titleOf } from "./batch.ts";
import { makeNodeAt, removeUnfinished } from "./clusters.ts";
import { moveNodes } from "./drain.ts";
import { expireKept } from "./dropped.ts";
import { alone, type Fleet, type FleetOption, openFleet, registerClusterOf } from "./fleet-file.ts";
import { configureHosts, giveBucket, prepare } from "./hosts.ts";
import { continueJobs } from "./jobs.ts";
import { greetHosts, type Inventory, order } from "./orders.ts";
import { reconcile } from "./reconcile.ts";
import { type Register, sparesLock, withRegister } from "./register.ts";
import { refill, removeSpares } from "./spares.ts";
import { continueUpgrade } from "./upgrade.ts";

/**
 * Nodes that the register lacks: their host was away at its restore, or a `create` continued without its lock. They hold
 * the ports of a slot that seems free, and may have somebody's data.
 */
async function adoptStrays(register: Register): Promise<void> {
  const { fleet } = register;
  // Hosts are asked before and after the register, because clusters are made and dropped meanwhile.
  const greetings = await greetHosts(fleet);
  const entries = await register.all();
  for (const { id: host } of fleet.hosts.filter(({ id }) => !fleet.draining.includes(id))) {
    const here = entries.filter(({ seats }) => seats.some((seat) => seat.host === host));
    const known = new Set([registerClusterName, ...here.map(({ cluster }) => cluster)]);
    const strays = new Set(greetings.get(host)?.served.filter((cluster) => !known.has(cluster)));
    if (strays.size === 0) {
      continue;
    }
    const { nodes }: Inventory = JSON.parse(await order(fleet, host, "inventory", {}));
    for (const { cluster, slot } of nodes.filter((node) => strays.has(node.cluster))) {
      const entry = await register.write(async () => {
        const before = await register.ofCluster(cluster);
        const seats = [...(before?.seats ?? []), { host, slot }];
        const nodes = Math.max(seats.length, before?.recipe.nodes ?? 0);
        return before === undefined
          ? reconcile([], [], [{ cluster, seats }])[0]
          : {
              ...before,
              seats,
              ...(before.name === `found-${cluster}` && { recipe: { ...before.recipe, nodes } }),
            };
      });
      say(`${host} has a node that the register lacked. It belongs to ${entry?.name ?? cluster} now`);
    }
  }
}

/** Empty nodes would have nobody to copy, and would hide the loss. */
async function noteLoss(register: Register, cluster: string): Promise<void> {
  await removeSpares(register, async () => {
    const entry = await register.ofCluster(cluster);
    return entry?.name === null ? entry : undefined;
  });
  if ((await register.ofCluster(cluster))?.stage === "ready") {
    throw cliErrors.error(
      "no_leader",
      'all its nodes are lost: bring their disks back, or drop it and use "quorate fleet restore"',
    );
  }
}

/** A host that has lost its disk gets empty nodes. The orchestrators repair them like any node without data. */
async function replaceMissing(fleet: Fleet, batch: Batch): Promise<void> {
  const entries = await withRegister(fleet, (register) => register.all());
  const greetings = await greetHosts(fleet);
  for (const { cluster, seats, name } of [
    { ...registerClusterOf(fleet), name: "fleet" },
    ...entries.filter(({ stage }) => stage === "ready"),
  ]) {
    const lacks = (host: string) =>
      !fleet.draining.includes(host) && greetings.get(host)?.served.includes(cluster) === false;
    if (seats.every(({ host }) => lacks(host))) {
      await batch.attempt(titleOf({ name, cluster }), () =>
        withRegister(fleet, (register) => noteLoss(register, cluster)),
      );
      continue;
    }
    for (const seat of seats.filter(({ host }) => lacks(host))) {
      await batch.attempt(titleOf({ name, cluster }), () =>
        withRegister(fleet, async (register) => {
          const entry = await register.hold(cluster);
          if (entry?.stage === "ready" || seats === fleet.keeper) {
            await makeNodeAt(fleet, cluster, seat, { settings: entry?.recipe.settings ?? {} }, seats);
            say(`${seat.host} had lost its node of ${titleOf({ name, cluster })}, and has an empty one now`);
          }
        }),
      );
    }
  }
}

export function tend(options: FleetOption) {
  return alone(options, async ({ dir }) => {
    const batch = new Batch();
    const before = await prepare({ dir });
    const hindrances = await configureHosts(before);
    batch.noteHosts(before, hindrances);
    await batch.attempt("backups", () => giveBucket(before, hindrances));
    await batch.attempt("the register", () => withRegister(before, adoptStrays));
    await moveNodes(before, hindrances, batch);
    const fleet = openFleet(options);
    await replaceMissing(fleet, batch);
    // A host that is away would give new nodes the former place.
    if (hindrances.every(({ id }) => fleet.draining.includes(id))) {
      await finishBackupMove(fleet, batch);
    }
    await withRegister(fleet, async (register) => {
      await register.lock(sparesLock);
      for (const entry of (await register.all()).filter(({ stage }) => stage !== "ready")) {
        await batch.attempt(titleOf(entry), () => removeUnfinished(register, entry));
      }
      for (const stock of await register.stocks()) {
        await batch.attempt("spares", () => refill(register, stock));
      }
    });
    await expireKept(fleet, batch);
    await batch.attempt("the upgrade", () => continueUpgrade(fleet));
    await continueJobs(fleet, batch);
    batch.finish();
    await Promise.allSettled(fleet.hosts.map(({ id }) => order(fleet, id, "tended", {})));
    say("Nothing is left to do.");
    return done();
  });
}
