/** What becomes of the data that hosts keep of dropped databases: a restore reads it, and later it is deleted. */
import { messageOf } from "@quorate/common";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { say } from "@quorate/control/report.ts";
import type { Batch } from "./batch.ts";
import { type Fleet, type FleetOption, openFleet, secretsOf } from "./fleet-file.ts";
import { type CopyState, type Kept, type Source, sourceOf } from "./kept.ts";
import { order } from "./orders.ts";
import { type Dropped, type Register, withRegister } from "./register.ts";

const retryMs = 86_400_000;
/** Each needs a whole restore, and other work of `tend` waits. */
const maxExpiriesPerRun = 5;

async function copyOn(fleet: Fleet, host: string, cluster: string): Promise<CopyState> {
  const said = fleet.former.includes(host)
    ? ""
    : await order(fleet, host, "kept", { cluster }).catch(() => undefined);
  if (fleet.draining.includes(host)) {
    return said ? "unusable" : "gone";
  }
  return said === undefined ? "unusable" : said === "" ? "gone" : "there";
}

export async function findSource(fleet: Fleet, cluster: string, kept: Kept): Promise<Source> {
  const copies = await Promise.all(
    kept.hosts.map(async (host) => [host, await copyOn(fleet, host, cluster)] as const),
  );
  return sourceOf(kept, new Map(copies), fleet.backup !== undefined);
}

/** The caller holds the cluster. A register from a backup may not know who has a copy. */
async function deleteCopies(register: Register, cluster: string, kept: Kept | undefined): Promise<void> {
  const { fleet } = register;
  for (const { id } of fleet.hosts.filter(({ id }) => kept?.hosts.includes(id) ?? true)) {
    await order(fleet, id, "purge", { cluster });
  }
  if (kept !== undefined) {
    await register.putKept(cluster, { ...kept, hosts: [], untilMs: null });
  }
}

/** Only a whole restore shows that the backups can replace the copy. */
async function expire(register: Register, cluster: string): Promise<void> {
  const { fleet } = register;
  const isUnfinished = (await register.hold(cluster)) !== undefined;
  const kept = await register.kept(cluster);
  if (isUnfinished || kept === undefined || (kept.untilMs ?? Infinity) > Date.now()) {
    return;
  }
  const host = kept.hosts.find((each) => !fleet.former.includes(each));
  try {
    if (fleet.backup !== undefined && host !== undefined) {
      const secrets = secretsOf(fleet, cluster);
      await order(fleet, host, "rehearse", { cluster, repository: cluster, secrets, segment: kept.segment });
    }
    await deleteCopies(register, cluster, kept);
  } catch (error) {
    await register.putKept(cluster, { ...kept, untilMs: Date.now() + retryMs });
    throw cliErrors.error(
      "refused",
      `its data stays for another day, because a trial restore or the deletion failed (${messageOf(error)}). "quorate fleet purge ${cluster} --yes" deletes it without a trial`,
    );
  }
  say(`deleted the kept data of ${cluster}`);
}

export async function expireKept(fleet: Fleet, batch: Batch): Promise<void> {
  const dropped = await withRegister(fleet, (register) => register.dropped());
  const due = dropped.filter(({ kept }) => (kept?.untilMs ?? Infinity) <= Date.now());
  for (const { name, cluster } of due.slice(-maxExpiriesPerRun)) {
    await batch.attempt(`the dropped ${name}`, () =>
      withRegister(fleet, (register) => expire(register, cluster)),
    );
  }
}

/** Dropped databases of which this host has commits that no backup is known to have. */
export const onlyKeptOn = (dropped: readonly Dropped[], host: string): Dropped[] =>
  dropped.filter(({ kept }) => kept !== undefined && kept.segment === undefined && kept.hosts.includes(host));

/** `which`: a cluster, or a name that only one dropped database with kept data has. */
export function purge(which: string, options: FleetOption & { readonly yes?: boolean }) {
  return withRegister(openFleet(options), async (register) => {
    const named = (await register.dropped()).filter(
      ({ name, cluster }) => name === which || cluster === which,
    );
    const having = named.filter(({ kept }) => (kept?.hosts.length ?? 0) > 0);
    const found = having[0] ?? named[0];
    if (found === undefined || having.length > 1) {
      const what =
        found === undefined
          ? `no database ${which} was dropped`
          : `${which} was dropped several times: name one cluster`;
      throw bad(`${what}: see "quorate fleet list --dropped"`);
    }
    const { name, cluster } = found;
    if ((await register.hold(cluster)) !== undefined) {
      throw cliErrors.error("refused", `${cluster} still has nodes: first finish "quorate fleet drop"`);
    }
    const kept = await register.kept(cluster);
    if (options.yes !== true) {
      const risk = kept?.segment === undefined ? ", and no backup is known to have all of it" : "";
      throw bad(`this deletes the kept data of ${name}${risk}: add --yes`);
    }
    await deleteCopies(register, cluster, kept);
    say(`No host keeps data of ${name} (${cluster}) any more.`);
    return { purged: cluster };
  });
}
