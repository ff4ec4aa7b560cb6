/** Pure: on which hosts a new cluster's nodes go. */
import type { FleetHost, Seat } from "@quorate/config/host-config.ts";

export type PlacementSpec = {
  readonly nodes: number;
  /** The host of the first node, because its data is copied there. */
  readonly first?: string | undefined;
  /** Hosts that have one of these nodes already. Only the other nodes get seats. */
  readonly has?: readonly string[];
  /** Hosts that don't answer, or are drained. */
  readonly away?: readonly string[];
  /** Decides which node is the first, and so the first leader. */
  readonly spin?: number;
};

/** By host: its slots that are in use. */
export type Taken = ReadonlyMap<string, ReadonlySet<number>>;

/**
 * Each node gets its own host: the emptiest one in the zone that has the fewest nodes of this cluster. A zone never
 * takes more than its share, even if another one is full. Returns the reason if there is no room.
 */
export function place(hosts: readonly FleetHost[], taken: Taken, spec: PlacementSpec): Seat[] | string {
  const { nodes, first, has = [], away = [], spin = 0 } = spec;
  const perZone = Math.ceil(nodes / new Set(hosts.map(({ zone }) => zone)).size);
  const load = ({ id, slots }: FleetHost): number => (taken.get(id)?.size ?? 0) / slots;
  const chosen = hosts.filter(({ id }) => has.includes(id));
  const beside = (host: FleetHost): number => chosen.filter(({ zone }) => zone === host.zone).length;
  while (chosen.length < nodes) {
    const only = chosen.length === 0 ? first : undefined;
    const [best] = hosts
      .filter((host) => (only ?? host.id) === host.id && !away.includes(host.id))
      .filter((host) => !chosen.includes(host) && load(host) < 1 && beside(host) < perZone)
      .sort((a, b) => beside(a) - beside(b) || load(a) - load(b));
    if (best === undefined) {
      return only === undefined
        ? `there is room for ${chosen.length} of ${nodes} nodes, with one per host and at most ${perZone} per zone`
        : `there is no room on ${only}, which has the data to copy`;
    }
    chosen.push(best);
  }
  chosen.push(...chosen.splice(0, first === undefined ? spin % nodes : 0));
  return chosen
    .filter(({ id }) => !has.includes(id))
    .map(({ id }) => {
      let slot = 0;
      while (taken.get(id)?.has(slot)) {
        slot++;
      }
      return { host: id, slot };
    });
}

export function takenBy(seats: readonly Seat[]): Taken {
  return new Map(
    [...Map.groupBy(seats, ({ host }) => host)].map(([host, own]) => [
      host,
      new Set(own.map(({ slot }) => slot)),
    ]),
  );
}

/** Returns undefined if there is room for all these clusters together. */
export function whyNoRoom(
  hosts: readonly FleetHost[],
  before: Taken,
  specs: readonly PlacementSpec[],
): string | undefined {
  const taken = new Map(hosts.map(({ id }) => [id, new Set(before.get(id))]));
  for (const spec of specs) {
    const seats = place(hosts, taken, spec);
    if (typeof seats === "string") {
      return seats;
    }
    for (const { host, slot } of seats) {
      taken.get(host)?.add(slot);
    }
  }
  return undefined;
}
