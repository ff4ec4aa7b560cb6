/**
 * What row-level security policies mean after a move: whether each shard can evaluate them, and whether they send statements
 * to one shard. The shards decide both in the end (extension/src/sharding/locality/policies.c), so this is a prediction.
 */
import type { FuncCall, Node, RangeVar } from "libpg-query";
import type { Parser } from "../map-json.ts";
import { planStatement } from "../planner/plan.ts";
import { as, namesOf, walk } from "../planner/tree.ts";
import { tokensOf } from "../texts/tokens.ts";
import { mapAfter } from "./calls.ts";
import { hasArguments, type PolicyFacts, someOf, type TableFacts } from "./facts.ts";
import { blocks, costs, type Found, note, type Setting } from "./obstacle.ts";
import { isSharded } from "./placement.ts";

export type Policies = {
  /** Those that need only rows on the shard of their own row. */
  readonly local: readonly PolicyFacts[];
  /** The sharded tables whose policies confine a reader to one tenant. */
  readonly pinned: ReadonlySet<string>;
  readonly calls: readonly PolicyCall[];
};

/** A policy calls this function, which reads these sharded tables. */
type PolicyCall = {
  readonly policy: PolicyFacts;
  readonly function: string;
  readonly tables: readonly string[];
  /**
   * "own shard": it gets the row's key, and compares theirs. "other shards": it gets nothing from the row, so it can ask them.
   * "unreachable": it may need other shards, but can't ask them.
   */
  readonly needs: "own shard" | "other shards" | "unreachable";
};

function conditionOf(text: string | null, parse: Parser): Node | undefined {
  try {
    return text === null
      ? undefined
      : as(parse(`SELECT WHERE ${text}`)?.[0]?.stmt, "SelectStmt")?.whereClause;
  } catch {
    return undefined;
  }
}

function partsIn<Part>(node: Node | undefined, tag: string): Part[] {
  const found: Part[] = [];
  walk(node, (field, value) => {
    void (field === tag && found.push(value as Part));
    return true;
  });
  return found;
}

const isOfSession = (node: Node | undefined): boolean =>
  partsIn(node, "ColumnRef").length + partsIn(node, "RangeVar").length === 0;

function leavesOf(node: Node): Node[] {
  const logic = as(node, "BoolExpr");
  return logic === undefined || logic.boolop === "NOT_EXPR" ? [node] : (logic.args ?? []).flatMap(leavesOf);
}

/** `isPinned`: of a condition without AND and OR. An alternative without columns is a switch for administrators. */
function pins(node: Node | undefined, isPinned: (leaf: Node) => boolean): boolean {
  const { boolop, args = [] } = as(node, "BoolExpr") ?? {};
  const own = (each: Node): boolean => pins(each, isPinned);
  if (boolop === "OR_EXPR") {
    return args.some(own) && args.every((each) => own(each) || isSwitch(each));
  }
  return boolop === "AND_EXPR" ? args.some(own) : node !== undefined && isPinned(node);
}

const isSwitch = (node: Node | undefined): boolean =>
  node !== undefined && isOfSession(node) && as(node, "A_Const")?.boolval?.boolval !== true;

function comparesKey(leaf: Node, key: string): boolean {
  const { kind, name, lexpr, rexpr } = as(leaf, "A_Expr") ?? {};
  const isKey = (node: Node | undefined): boolean =>
    namesOf(as(as(node, "TypeCast")?.arg ?? node, "ColumnRef")?.fields).at(-1) === key;
  const isEquality = kind === "AEXPR_OP" && namesOf(name).at(-1) === "=";
  return isEquality && ((isKey(lexpr) && isOfSession(rexpr)) || (isKey(rexpr) && isOfSession(lexpr)));
}

function callsOf({ catalog, placement: { places } }: Setting, parse: Parser): PolicyCall[] {
  const isKeyOf = (table: string, name: string | undefined): boolean => {
    const place = places.get(table);
    return place?.kind === "keyed" && place.key === name;
  };
  return catalog.policyReads.flatMap(({ policy, functions }) => {
    const all = [policy.using, policy.check].flatMap((text) =>
      partsIn<FuncCall>(conditionOf(text, parse), "FuncCall"),
    );
    return functions.flatMap(({ own, tables: read }) => {
      const calls = all.filter(({ funcname }) => namesOf(funcname).at(-1) === own.relname);
      const tables = read.filter((name) => isSharded(places.get(name)));
      const source = own.source ?? "";
      const words = tokensOf(source).map(({ kind, value, start, end }) =>
        kind === "name" ? source.slice(start + 1, end - 1) : value,
      );
      const isForKey =
        calls.every(({ args = [] }) =>
          args.some((each) => isKeyOf(policy.table, namesOf(as(each, "ColumnRef")?.fields).at(-1))),
        ) && tables.every((table) => words.some((word, at) => isKeyOf(table, word) && words[at + 1] === "="));
      const canAsk =
        calls.every(({ args = [] }) => args.every(isOfSession)) &&
        !words.includes("execute") &&
        places.get(policy.table)?.kind !== "reference";
      const needs = isForKey ? "own shard" : canAsk ? "other shards" : "unreachable";
      return calls.length > 0 && tables.length > 0 ? [{ policy, function: own.name, tables, needs }] : [];
    });
  });
}

/** The functions that work in all policies, but that `move` would refuse because it doesn't see their arguments. */
export const functionsToSkip = ({ calls }: Policies): string[] =>
  [...Map.groupBy(calls, (each) => each.function)]
    .filter(([name, own]) => hasArguments({ name }) && own.every(({ needs }) => needs !== "unreachable"))
    .map(([name]) => name);

export function policiesOf({ catalog, placement }: Setting, parse: Parser): Policies {
  const calls = callsOf({ catalog, placement }, parse);
  const all = (catalog.facts.policies ?? []).filter(({ table }) => isSharded(placement.places.get(table)));
  const pinned = new Set<string>();
  if (all.length === 0) {
    return { local: [], pinned, calls };
  }
  const setting = { map: mapAfter(catalog, placement, parse, pinned), searchPath: ["public"] };
  /** Each shard can evaluate a condition by itself if it could run a DELETE with it. */
  const isLocal = (table: string, whereClause: Node): boolean => {
    const { schema: schemaname, relname } = catalog.tables.get(table) as TableFacts;
    const plan = planStatement({ DeleteStmt: { relation: { schemaname, relname }, whereClause } }, setting);
    return (plan.kind === "one" ? plan.otherwise : plan).kind === "each";
  };
  const local = all.filter(({ table, using, check }) =>
    [using, check].every((text) => {
      const node = conditionOf(text, parse);
      return node === undefined ? text === null : leavesOf(node).every((leaf) => isLocal(table, leaf));
    }),
  );
  const isPinnedTable = ({ schemaname = "public", relname }: RangeVar): boolean =>
    catalog.facts.tables.some(
      (each) => each.schema === schemaname && each.relname === relname && pinned.has(each.name),
    );
  const confines = (policy: PolicyFacts): boolean => {
    const place = placement.places.get(policy.table);
    return pins(conditionOf(policy.using, parse), (leaf) =>
      as(leaf, "SubLink") === undefined
        ? place?.kind === "keyed" && comparesKey(leaf, place.key)
        : local.includes(policy) && partsIn<RangeVar>(leaf, "RangeVar").some(isPinnedTable),
    );
  };
  const readers = Map.groupBy(
    all.filter(({ isEnabled, isForReading }) => isEnabled && isForReading),
    ({ table }) => table,
  );
  // A policy that looks at a parent confines its readers once the parent's policy is known to do so.
  for (let before = -1; pinned.size > before;) {
    before = pinned.size;
    for (const [table, own] of [...readers].filter(([name]) => !pinned.has(name))) {
      const widens = (policy: PolicyFacts, { roles }: PolicyFacts): boolean =>
        policy.isPermissive &&
        policy.roles.some((role) => role === "public" || roles.includes(role)) &&
        !confines(policy) &&
        !isSwitch(conditionOf(policy.using, parse));
      if (
        own.some((each) => confines(each) && !(each.isPermissive && own.some((other) => widens(other, each))))
      ) {
        pinned.add(table);
      }
    }
  }
  return { local, pinned, calls };
}

export function* obstaclesOfPolicies({ catalog, placement }: Setting, policies: Policies): Found {
  const { pinned, calls } = policies;
  for (const { policy, function: name, tables } of calls.filter(({ needs }) => needs === "unreachable")) {
    yield blocks(
      "policy",
      policy.table,
      `the policy "${policy.name}" of ${policy.table} calls ${name}, which may need ${someOf(tables)} on other shards`,
      "Give the function the key of the policy's row, and let it read only rows with that key. Or make those tables reference tables.",
    );
  }
  const asking = Map.groupBy(
    calls.filter(({ needs }) => needs === "other shards"),
    (each) => each.function,
  );
  for (const [name, own] of asking) {
    yield costs(
      "policy",
      null,
      `the policies of ${someOf([...new Set(own.map(({ policy }) => policy.table))])} call ${name}, which may ask other shards in each statement`,
      "Some statements over several shards then get QR012: see docs/shard-sql.md#policies-that-read-other-tables. A subquery in the policy that joins by the key has neither cost.",
    );
  }
  for (const name of functionsToSkip(policies).filter((each) => !asking.has(each))) {
    yield note(
      "policy",
      null,
      `policies call ${name} with the key of their row, so the plan lists it under "despite"`,
      "Check that it reads only rows with that key. Otherwise statements over several shards may get QR012.",
    );
  }
  const secured = (catalog.facts.policies ?? []).filter(
    ({ table, isEnabled }) => isEnabled && isSharded(placement.places.get(table)),
  );
  const wide = [...new Set(secured.map(({ table }) => table))].filter((name) => !pinned.has(name));
  if (wide.length > 0) {
    yield costs(
      "policy",
      null,
      `the policies of ${someOf(wide)} don't confine a session to one tenant, so statements that name no key ask all shards`,
      `Name the key in those statements. Or add a restrictive policy such as ${placement.tenant.column} = current_setting('app.tenant').`,
    );
  }
  if (pinned.size > 0) {
    yield note(
      "policy",
      null,
      `the policies of ${someOf([...pinned])} send statements that name no key to the shard of the session's tenant`,
      "That holds only for roles to which they apply. Superusers, roles with BYPASSRLS, and owners without FORCE ROW LEVEL SECURITY ask all shards.",
    );
  }
}
