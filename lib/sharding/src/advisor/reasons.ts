/** Why a statement asks all shards, from what the gateway's planner finds in it. */
import type { A_Expr, Node } from "libpg-query";
import { type KeyNeed, type Setting as Names, Needs, Refused } from "../planner/needs.ts";
import { readQuery } from "../planner/queries.ts";
import { as, namesOf } from "../planner/tree.ts";
import { readWrite } from "../planner/writes.ts";
import type { ShardPlan } from "../plans.ts";
import { someOf, type TableFacts } from "./facts.ts";
import { columnIn, isColumnOf, mentionsIn } from "./mentions.ts";
import type { Setting } from "./obstacle.ts";
import { isSharded } from "./placement.ts";

function needsOf(statement: Node, names: Names): Needs {
  const needs = new Needs(names);
  const scope = { items: [], searchPath: names.searchPath };
  const query = as(statement, "SelectStmt");
  void (query === undefined ? readWrite(needs, statement, scope, true) : readQuery(needs, query, scope));
  return needs;
}

/** `loose`: the keys that neither a value nor a row's id limits. `hasAnchor`: there are others. */
function whyLoose(
  { catalog, placement }: Setting,
  statement: Node,
  loose: readonly KeyNeed[],
  hasAnchor: boolean,
): string {
  const read = loose.filter(({ otherwise }) => otherwise.id === "several_shards");
  const tables = [...new Set(read.map(({ otherwise }) => otherwise.name))].flatMap(
    (name) =>
      catalog.facts.tables.find(
        (table) =>
          isSharded(placement.places.get(table.name)) &&
          [table, ...table.partitions].some(({ relname }) => relname === name),
      ) ?? [],
  );
  if (tables.length === 0) {
    return `the key for ${loose[0]?.otherwise.name} is not known before it runs`;
  }
  const compared = mentionsIn(statement, (field, value) => {
    const { name, lexpr, rexpr } = value as A_Expr;
    return field === "A_Expr" && namesOf(name).at(-1) === "=" ? [columnIn(lexpr), columnIn(rexpr)] : [];
  });
  const far = [...placement.far].find(
    ({ table, parent, columns }) =>
      tables.some(({ name }) => name === table || name === parent) &&
      columns.every((column) =>
        compared.some((each) => isColumnOf(each, catalog.tables.get(table) as TableFacts, column)),
      ),
  );
  const limits = tables.map(
    ({ name }) => `${name} to a known ${(placement.places.get(name) as { key: string }).key}`,
  );
  const apart = `no condition limits ${someOf(
    tables.map(({ name }) => name),
    3,
  )} to the tenant of its other rows`;
  return (
    (hasAnchor ? apart : `no condition limits ${limits.slice(0, 3).join(", or ")}`) +
    (far === undefined
      ? ""
      : `; it compares ${far.columns.join(" and ")} of ${far.table}, but the foreign key "${far.name}" will be far`)
  );
}

function whyOf(setting: Setting, statement: Node, needs: Needs, plan: ShardPlan): string | undefined {
  const { flows, keys, written, places, traits } = needs;
  const copied = written.find(({ relation }) => relation?.kind === "reference");
  if (copied !== undefined) {
    return `it writes the reference table ${copied.name}, of which every shard has a copy`;
  }
  const limits = flows.limits();
  const ids = [...limits].flatMap(([{ owner }, values]) =>
    owner === undefined ? [] : [{ values: [...values], beside: flows.following(owner.key) }],
  );
  const unknown = keys.filter(({ column }) => !limits.has(column));
  const loose = unknown.filter(({ column }) => !ids.some(({ beside }) => beside.has(column)));
  if (loose.length > 0) {
    return whyLoose(setting, statement, loose, loose.length < keys.length);
  }
  if (unknown.length === 0) {
    return plan.kind === "computed" && plan.form === "parts"
      ? "it writes in WITH, and so runs as several statements"
      : keys.some(({ column }) => [...(limits.get(column) ?? [])].some(({ list }) => list))
        ? "it names a list of keys, which may be on any shards"
        : undefined;
  }
  const isOneId = ids.some(
    ({ values: [first, second], beside }) =>
      first?.list === false && second === undefined && keys.every(({ column }) => beside.has(column)),
  );
  if (!isOneId) {
    return "it names no key but several ids, whose rows may be on any shards";
  }
  const [atHome] = places.values();
  const hindrance =
    atHome !== undefined
      ? `also uses ${atHome}, which only one shard has`
      : traits.has("own code")
        ? "calls a function that could have an effect on a shard without that row"
        : needs.aggregates > 0 && written.length === 0
          ? "has an aggregate or a similar call, so its result doesn't show which shard has that row"
          : "can't be tried on one shard after the other";
  return `it names an id instead of a key, and ${hindrance}`;
}

/** `plan`: the statement's, which asks all shards. */
export function whyAllShards(setting: Setting, statement: Node, names: Names, plan: ShardPlan): string {
  const general = "the gateway can't tell from its text that one shard is enough";
  try {
    return whyOf(setting, statement, needsOf(statement, names), plan) ?? general;
  } catch (error) {
    // The planner may have found another way for a statement that can't be read as a whole.
    if (error instanceof Refused || error instanceof RangeError) {
      return general;
    }
    throw error;
  }
}
