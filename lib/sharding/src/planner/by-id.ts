/**
 * Statements that need only the rows of one key, which they don't name. They name a row by its id, or compute the key of
 * their new rows. Whichever shard has that key gives the whole answer.
 */
import type { FuncCall, Node, SelectStmt } from "libpg-query";
import type { Group } from "../map.ts";
import type { ById, ShardPlan, Tried } from "../plans.ts";
import { type Column, type Constant, fits, policyKey } from "./flows.ts";
import type { Needs, Trait } from "./needs.ts";
import { inputOf } from "./places.ts";
import { namesOf, tagOf, walk } from "./tree.ts";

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

const isSingle = (source: Needs["assignedKey"]): source is Constant =>
  source !== undefined && source.kind !== "column" && !source.list;

/** Undefined: the column is no id, or the value isn't one of its type. */
function idOf({ assignedKey }: Needs, group: Group, { type, owner }: Column, value: Needs["assignedKey"]) {
  if (owner === undefined || type === null || type === "constant" || !isSingle(value) || !fits(value, type)) {
    return undefined;
  }
  const likely = isSingle(assignedKey) && fits(assignedKey, group.type) && inputOf(assignedKey, group);
  const input = inputOf(value, { name: group.name, ranges: group.ranges, type });
  return { id: owner.id, value: input, ...(likely && { likely }) };
}

/** Whether the statement needs only rows that have these keys. */
function keepsTo({ flows, keys }: Needs, group: Group, ...own: readonly Column[]): boolean {
  const beside = flows.following(...own);
  return keys.every((key) => key.group === group && beside.has(key.column));
}

/** The map doesn't tell aggregates. A function of the user with such a name would have made the statement unfit. */
const aggregates =
  /^(pg_catalog\.)?(count|sum|avg|min|max|every|bool_(and|or)|(array|string|jsonb?(_object)?)_agg)$/;

/** Whether the query surely aggregates all of its rows into one, and has no clause after WHERE. */
function isTotal(query: SelectStmt): boolean {
  const { groupClause, havingClause, windowClause, sortClause, limitCount, limitOffset, lockingClause } =
    query;
  let found = false;
  walk(query.targetList, (field, value) => {
    const call = field === "FuncCall" ? (value as FuncCall) : undefined;
    found ||=
      call !== undefined && call.over === undefined && aggregates.test(namesOf(call.funcname).join("."));
    return field !== "SelectStmt";
  });
  const later = [groupClause, havingClause, windowClause, sortClause, limitCount, limitOffset, lockingClause];
  return found && later.every((clause) => clause === undefined);
}

export function withById(plan: ShardPlan, needs: Needs): ShardPlan {
  const { keys, traits, written, named, places } = needs;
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
  // A write finds no row where the subquery that chooses its rows finds none.
  const chooses = write !== undefined && needs.main !== undefined;
  const totals = isRead && needs.namedInTotal.length > 0 && isTotal(needs.main as SelectStmt);
  for (const { into, from } of totals
    ? needs.namedInTotal
    : chooses
      ? [...named, ...needs.namedInside]
      : named) {
    const id = from.length === 1 ? idOf(needs, first.group, into, from[0]) : undefined;
    if (id !== undefined && into.owner !== undefined && keepsTo(needs, first.group, into.owner.key)) {
      return { ...plan, byId: { ...id, isRead, ...(totals && { isTotal: true }) } };
    }
  }
  return plan;
}

function triedById(needs: Needs, group: Group): Tried | undefined {
  const named = [...needs.flows.limits()].flatMap(([column, [value, other]]) => {
    const { key, stored } = column.owner ?? {};
    const id = other === undefined && value !== policyKey ? idOf(needs, group, column, value) : undefined;
    return id && key && stored ? [{ id: { ...id, isRead: false } satisfies ById, key, stored }] : [];
  });
  // Several tables may name the same id, as when a row is deleted together with those that refer to it.
  const alike = Map.groupBy(named, ({ id: { id, value } }) =>
    value.kind === "literal" ? `${id} '${value.text}` : `${id} $${value.number}`,
  );
  const enough = [...named.map((each) => [each]), ...alike.values()].find((some) =>
    keepsTo(needs, group, ...some.map(({ key }) => key)),
  );
  return enough?.[0] && { by: "id", id: enough[0].id, columns: enough.map(({ stored }) => stored) };
}

/**
 * For writes that would have an effect even on the wrong shard. A write under policies gets this beside `byId`. After a miss
 * on all shards it would otherwise run on each, where the functions of those policies can't ask other shards.
 */
export function withTried(plan: ShardPlan, needs: Needs, statement: Node): ShardPlan {
  const { keys, traits, written, places } = needs;
  const [group, write] = [keys[0]?.group, written[0]];
  const tables = written.flatMap(({ relation }) => (relation?.kind === "sharded" ? [relation] : []));
  // The rest of a gathered statement calls its functions at home, where they may use more than on the shard of a key.
  const isUnfit = (trait: Trait): boolean =>
    traits.has(trait) && (trait !== "own code" || plan.kind !== "each");
  if (
    group === undefined ||
    write === undefined ||
    tables.length < written.length ||
    places.size > 0 ||
    namesKeys(plan) ||
    !/^(each|gather)$/.test(plan.kind) ||
    !/^(Select|Insert|Update|Delete|Merge)Stmt$/.test(tagOf(statement)) ||
    unfit.some(isUnfit) ||
    (plan.byId !== undefined && !tables.some(({ rowSecurity }) => rowSecurity))
  ) {
    return plan;
  }
  // Over several shards home computes the defaults, whose functions may then use temporary tables.
  const isNew =
    needs.setting.temporary === undefined &&
    !write.isMain &&
    write.newKey &&
    !traits.has("locks") &&
    keepsTo(needs, group, write.newKey);
  const tried = triedById(needs, group) ?? (isNew ? ({ by: "new rows", group } as const) : undefined);
  return tried === undefined ? plan : { ...plan, tried };
}
