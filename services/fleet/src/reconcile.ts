/** Pure: a register from a backup is behind. The hosts' copy of the map, and their nodes, say what has happened since. */
import type { NodeStatus } from "@quorate/proto";
import type { Seated } from "./fleet-file.ts";
import type { Entry } from "./register.ts";

export type Mapped = Seated & Pick<Entry, "name" | "limits">;

/** `statuses`: of those nodes of the fleet's own cluster that answer. */
export function whyNoRestore(
  statuses: readonly Pick<NodeStatus, "state" | "followers" | "postgres" | "operatorStopped">[],
  nodes: number,
): string | undefined {
  if (statuses.some(({ state, followers }) => state === "leader" && followers.length + 1 > nodes / 2)) {
    return "the fleet's own cluster has a leader, so it needs no restore";
  }
  const withData = statuses.filter(
    ({ postgres, operatorStopped }) => postgres !== "absent" && !operatorStopped,
  );
  return withData.length > nodes / 2
    ? `most nodes of the fleet's own cluster have their data, and may be electing a leader: see "quorate explain --tenant fleet". If they are damaged, first stop each with "quorate node stop NAME --force --tenant fleet"`
    : undefined;
}

/**
 * The copy may lack the last seconds, too. So a spare may belong to somebody by now, and a half-made cluster may be in
 * use. Each gets a name, because nothing removes or gives away a database that is ready and has one.
 */
export function reconcile(
  restored: readonly Entry[],
  mapped: readonly Mapped[],
  onHosts: readonly Seated[],
): Entry[] {
  const before = new Map(restored.map((entry) => [entry.cluster, entry]));
  const inMap = new Map(mapped.map((entry) => [entry.cluster, entry]));
  const used = new Set(mapped.map(({ name }) => name));
  return [...Map.groupBy([...mapped, ...onHosts], ({ cluster }) => cluster)].map(([cluster, sources]) => {
    const [old, now] = [before.get(cluster), inMap.get(cluster)];
    const seats = [
      ...new Map(sources.flatMap((each) => each.seats).map((seat) => [seat.host, seat])).values(),
    ];
    const oldName = old?.stage === "ready" && !used.has(old.name) ? old.name : null;
    return {
      cluster,
      seats,
      name: now?.name ?? oldName ?? `found-${cluster}`,
      stage: "ready",
      recipe: old?.recipe ?? { nodes: seats.length, idleSeconds: 0, settings: {} },
      limits: now?.limits ?? old?.limits ?? {},
    };
  });
}
