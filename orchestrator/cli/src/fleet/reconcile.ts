/** Pure: a register from a backup is behind. The hosts' copy of the map, and their nodes, say what has happened since. */
import type { Seated } from "./fleet-file.ts";
import type { Entry } from "./register.ts";

export type Mapped = Seated & Pick<Entry, "name" | "limits">;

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
