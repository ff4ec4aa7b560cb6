/**
 * quorate fleet restore fleet. The new cluster has other ports and another repository. No host hears of it before its
 * map is up to date, so gateways use their copies until then, and an interrupted attempt is simply replaced.
 */
import { randomBytes } from "node:crypto";
import { messageOf } from "@quorate/common";
import { FleetMap, parseMapChanges } from "@quorate/config/fleet-map.ts";
import { hostNamed, registerClusterName, slotAt } from "@quorate/config/host-config.ts";
import { takeSightings } from "@quorate/control/deployment/observe.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { done, say } from "@quorate/control/report.ts";
import { found } from "./clusters.ts";
import { changeFleet, clusterIn, type Fleet, registerClusterOf, secretsOf } from "./fleet-file.ts";
import { configureHosts } from "./hosts.ts";
import { complaintsOf, type Inventory, order } from "./orders.ts";
import { place, takenBy } from "./placement.ts";
import { type Mapped, reconcile, whyNoRestore } from "./reconcile.ts";
import { withRegister } from "./register.ts";

async function askHosts(fleet: Fleet, away: readonly string[]) {
  const asked = fleet.hosts
    .filter(({ id }) => !away.includes(id))
    .map(async ({ id }) => ({
      host: id,
      ...(JSON.parse(await order(fleet, id, "inventory", {})) as Inventory),
    }));
  const all = await Promise.all(asked);
  const [newest] = all.flatMap(({ map }) => map ?? []).sort((a, b) => b.savedAtMs - a.savedAtMs);
  const map = new FleetMap();
  if (newest !== undefined) {
    map.apply(parseMapChanges(newest.text, "a host's map.json"));
  }
  const mapped = [...map.tenants.values()].map(
    ({ name, nodes, databases, limits = {} }): Mapped => ({
      cluster: name,
      name: databases[0]?.name ?? null,
      limits,
      seats: nodes
        .filter(({ id }) => !fleet.former.includes(id))
        .map(({ id, grpcPort }) => ({ host: id, slot: slotAt(hostNamed(fleet.hosts, id), grpcPort) })),
    }),
  );
  const onHosts = all.flatMap(({ host, nodes }) =>
    nodes
      .filter(({ cluster }) => cluster !== registerClusterName)
      .map(({ cluster, slot }) => ({ cluster, seats: [{ host, slot }] })),
  );
  return { mapped, onHosts, stamp: map.position.stamp };
}

export async function restoreRegister(old: Fleet, isConfirmed: boolean) {
  const hindrances = await configureHosts(old);
  const away = hindrances.map(({ id }) => id);
  // Such a host is alive, and its node may be well. It must not be given up.
  const complaints = complaintsOf(hindrances);
  if (complaints.length > 0) {
    throw cliErrors.error(
      "refused",
      `${complaints.join("; ")}. To restore without such a host, stop its service`,
    );
  }
  const statuses = (await takeSightings(clusterIn(old, registerClusterOf(old)))).flatMap(
    ({ status }) => status ?? [],
  );
  const refusal = whyNoRestore(statuses, old.nodes);
  if (refusal !== undefined) {
    throw cliErrors.error("refused", refusal);
  }
  const lost = old.keeper.map(({ host }) => host).filter((host) => away.includes(host));
  if (!isConfirmed) {
    throw bad(
      `this replaces the fleet's own cluster${lost.length > 0 ? `, and gives up ${lost.join(", ")} for good` : ""}: add --yes`,
    );
  }
  const { mapped, onHosts, stamp } = await askHosts(old, away);
  const taken = takenBy([registerClusterOf(old), ...mapped, ...onHosts].flatMap(({ seats }) => seats));
  const keeper = place(old.hosts, taken, { nodes: old.nodes, away: [...away, ...old.draining] });
  if (typeof keeper === "string") {
    throw cliErrors.error("refused", `${keeper}: first add hosts with "quorate fleet init", and start them`);
  }
  const secrets = secretsOf(old, registerClusterName);
  const source = { cluster: registerClusterName, repository: old.keeperRepository };
  await order(old, keeper[0]?.host ?? "", "rehearse", { ...source, secrets }).catch((error: unknown) => {
    throw cliErrors.error(
      "refused",
      `a trial restore of the fleet's own cluster failed, so nothing was changed. Fix the reason, then run the command again: ${messageOf(error)}`,
    );
  });
  for (const { id } of old.hosts.filter((host) => !away.includes(host.id))) {
    await order(old, id, "remove", { cluster: registerClusterName, keepsData: true });
  }
  const change = { keeper, keeperRepository: `${registerClusterName}-${randomBytes(4).toString("hex")}` };
  const fleet = { ...old, ...change };
  await found(fleet, registerClusterOf(fleet), {
    settings: {},
    origin: { kind: "backup", ...source, cipherKey: secrets.cipherKey },
  });
  await withRegister(fleet, async (register) => {
    await register.createTables();
    const restored = (await register.all()).map((entry) => ({
      ...entry,
      seats: entry.seats.filter(({ host }) => !old.former.includes(host)),
    }));
    // The hosts that are left may have been away for long.
    const isCopyNewer = stamp !== "" && !(await register.knows(stamp));
    const entries = reconcile(
      restored,
      isCopyNewer ? mapped : restored.filter(({ stage }) => stage === "ready"),
      onHosts,
    );
    await register.replaceAll(entries);
    for (const { name } of entries.filter((entry) => entry.name === `found-${entry.cluster}`)) {
      say(`${name} was a spare or unfinished, but may be in use by now: look into it, then keep or drop it`);
    }
  });
  const untold = await configureHosts(
    await changeFleet(old, ({ draining }) => ({ ...change, draining: [...new Set([...draining, ...lost])] })),
  );
  complaintsOf(untold).forEach(say);
  say("The fleet's own cluster is restored. fleet.json has changed: renew your safe copy.");
  for (const id of lost) {
    say(`Keep ${id} switched off, and run: quorate fleet remove ${id}`);
  }
  return done();
}
