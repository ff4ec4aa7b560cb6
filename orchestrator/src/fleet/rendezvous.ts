/** Pure: which orchestrators of a fleet watch a cluster. Each computes it alone. If they disagree, the term decides. */
import { hash } from "node:crypto";

export type Peer = { readonly id: string; readonly zone: string };

/** `turn` counts the chosen orchestrators that act before this one in its zone. */
export type Chosen = Peer & { readonly turn: number };

const perCluster = 3;

/** The three with the highest weights for this cluster, of as many zones as there are. */
export function watchersOf(cluster: string, peers: readonly Peer[]): Chosen[] {
  const inZone = new Map<string, number>();
  return peers
    .map(({ id, zone }) => ({ id, zone, weight: hash("sha256", `${id} ${cluster}`) }))
    .sort((a, b) => (a.weight < b.weight ? 1 : -1))
    .map(({ id, zone }) => {
      const turn = inZone.get(zone) ?? 0;
      inZone.set(zone, turn + 1);
      return { id, zone, turn };
    })
    .sort((a, b) => a.turn - b.turn)
    .slice(0, perCluster);
}
