/** Statements that name one row by its id, and need only rows with that row's key. Whichever shard has that row gives the whole answer. */
import type { ShardPlan } from "../plans.ts";
import { type Constant, fits } from "./flows.ts";
import type { Needs, Trait } from "./needs.ts";
import { inputOf } from "./places.ts";

/** With these a try on the wrong shard would have an effect, or fail. */
const unfit: readonly Trait[] = [
  "own code",
  "declared code",
  "object ids",
  "sets",
  "sets own",
  "changes map",
];

const namesKeys = (plan: ShardPlan): boolean =>
  plan.kind === "one" || (plan.kind === "each" && plan.keys !== undefined);

export function withById(plan: ShardPlan, needs: Needs): ShardPlan {
  const { flows, keys, traits, written, named, assignedKey, places } = needs;
  const hasPlace = places.size > 0 && !needs.onlyLocksAtHome;
  const [first] = keys;
  const [write, second] = written;
  const isPlainWrite =
    write?.isMain && write.relation?.kind === "sharded" && !write.relation.statementTriggers;
  if (first === undefined || hasPlace || namesKeys(plan) || unfit.some((trait) => traits.has(trait))) {
    return plan;
  }
  if (write !== undefined && (!isPlainWrite || second !== undefined)) {
    return plan;
  }
  // It would be asked again after a miss, and could then draw other values.
  const isRead = plan.kind === "gather" && plan.mayBeRefused === undefined;
  if (isRead && needs.effects > 0) {
    return plan;
  }
  const { group } = first;
  // A write finds no row where the subquery that chooses its rows finds none.
  const chooses = write !== undefined && needs.main !== undefined;
  for (const { into, from } of chooses ? [...named, ...needs.namedInside] : named) {
    const [value, other] = from;
    const { type, owner } = into;
    if (
      owner === undefined ||
      type === null ||
      type === "constant" ||
      other !== undefined ||
      !isSingle(value)
    ) {
      continue;
    }
    const beside = flows.following(owner.key);
    if (fits(value, type) && keys.every((key) => key.group === group && beside.has(key.column))) {
      const likely = isSingle(assignedKey) && fits(assignedKey, group.type) && inputOf(assignedKey, group);
      const input = inputOf(value, { name: group.name, ranges: group.ranges, type });
      return { ...plan, byId: { id: owner.id, value: input, ...(likely && { likely }), isRead } };
    }
  }
  return plan;
}

const isSingle = (source: Needs["assignedKey"]): source is Constant =>
  source !== undefined && source.kind !== "column" && !source.list;
