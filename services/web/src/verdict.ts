/** Pure: the first thing that anybody reads. Can the cluster take writes, and how much may still fail? */
import type { ShardView } from "./api.ts";

export type Tone = "good" | "warn" | "bad" | "unsure";
export type Verdict = { readonly tone: Tone; readonly title: string; readonly text: string };

const troubles = [
  ["no", "bad", "No writes", "Commits wait or fail until this is fixed."],
  [
    "stuck",
    "bad",
    "Writers are stuck",
    "The nodes work, but sessions wait for locks that another session holds.",
  ],
  ["unknown", "unsure", "Can't tell about writes", "Nodes that don't answer this server may still work."],
  ["waiting", "warn", "Writes are waiting", "Enough nodes are left. They are regrouping by themselves."],
  ["suspended", "good", "Suspended", "The next client of a gateway wakes it."],
] as const;

/** Gateways serve all shards, so these titles name none. */
const failures = {
  statements_fail: "Statements are failing",
  writes_fail: "Writes are failing",
  logins_fail: "Logins are failing",
} as const;

const either = (names: readonly string[]): string =>
  new Intl.ListFormat("en", { type: "disjunction" }).format(names);
const namesOf = (shards: readonly ShardView[]): string => shards.map(({ name }) => name).join(", ");

function marginText(shards: readonly ShardView[], spare: number): string {
  const many = shards.length > 1;
  if (spare === 0) {
    return many
      ? `No node to spare in ${namesOf(shards.filter(({ margin }) => !margin?.nodes))}.`
      : `No node to spare: writes stop if ${either(shards[0]?.margin?.vitalNodes ?? [])} fails.`;
  }
  const unchecked = shards.flatMap(({ name, margin }) =>
    (margin?.unchecked ?? []).map((id) => (many ? `${name}/${id}` : id)),
  );
  if (unchecked.length > 0) {
    return `Enough nodes work for a failover, but the checks of ${unchecked.join(", ")} are not complete.`;
  }
  const zones = [...new Set(shards.flatMap(({ margin }) => margin?.vitalZones ?? []))];
  const nodes = `Any ${spare === 1 ? "one node" : `${spare} nodes`}${many ? " of each shard" : ""} may still fail`;
  return `${nodes}, ${zones.length === 0 ? "or a whole zone" : `but not all of zone ${either(zones)}`}.`;
}

export function verdictOf(shards: readonly ShardView[]): Verdict {
  const failing = shards.find((shard) => shard.failing !== undefined)?.failing;
  // "No writes" says the same, and its cause is known.
  if (failing !== undefined && !shards.some(({ writes }) => writes === "no")) {
    return {
      tone: "bad",
      title: failures[failing],
      text: "Clients of the gateways get errors for most of them.",
    };
  }
  for (const [writes, tone, title, text] of troubles) {
    const those = shards.filter((shard) => shard.writes === writes);
    if (those.length > 0) {
      return { tone, title: shards.length > 1 ? `${title} on ${namesOf(those)}` : title, text };
    }
  }
  const spare = Math.min(...shards.map(({ margin }) => margin?.nodes ?? 0));
  const isWhole = shards.every(
    ({ nodes, alarms }) => alarms.length === 0 && nodes.every(({ works }) => works),
  );
  return {
    tone: spare > 0 && isWhole ? "good" : "warn",
    title: "Taking writes",
    text: marginText(shards, spare),
  };
}
