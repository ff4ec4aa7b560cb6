/** The functions of the schema `quorate` that concern the shards. */
import { type Needs, Refused } from "./needs.ts";

const changesMap =
  /^(shard_table(_nullable)?|reference_table|(un)?shard_function|place_schema|order_sequence|far_foreign_key)$/;

/** Gateways and sidecars call these, each on the right shard. */
const internal =
  /^(init_shard|lease_oids|decide|settle|decision|wanted_blocks|take_block|add_block|draws|pieces|stage|deliver)$/;

/** `names`: of a function, with or without its schema. */
export function readMapFunction(needs: Needs, names: readonly string[], searchPath: readonly string[]): void {
  const [name = "", schema] = names.toReversed();
  if (schema === undefined ? !searchPath.includes("quorate") : schema !== "quorate") {
    return;
  }
  if (internal.test(name)) {
    throw new Refused("unsupported", `a call of quorate.${name} through a gateway`);
  }
  if (changesMap.test(name)) {
    needs.traits.add("changes map");
  }
}

export const isMapFunction = (schema: string, name: string): boolean =>
  schema === "quorate" && changesMap.test(name);
