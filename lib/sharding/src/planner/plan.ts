/** The planner: a statement's parse tree and the map give its plan. */
import type { InsertStmt, Node, SelectStmt } from "libpg-query";
import type { ShardPlan } from "../plans.ts";
import { refused } from "../refusals.ts";
import { withById, withTried } from "./by-id.ts";
import { becomesTemporary, planCommand, planCopy } from "./commands.ts";
import { orComputed, orComputedInWith } from "./computed.ts";
import { orWithConstants } from "./constants.ts";
import { readExpressions } from "./expressions.ts";
import { intoOf, planFilled } from "./filled.ts";
import { Needs, Refused, type Setting } from "./needs.ts";
import { partsOf } from "./parts.ts";
import { planOf } from "./places.ts";
import { readQuery } from "./queries.ts";
import { planSameCall } from "./same-calls.ts";
import { withStart } from "./starts.ts";
import { as, tagOf, walk } from "./tree.ts";
import { readWrite } from "./writes.ts";

/** pg_dump sets a setting only if the server has it. Every shard has the same ones. */
function readsOnlySettings({ fromClause = [] }: SelectStmt): boolean {
  const { schemaname = "pg_catalog", relname } = as(fromClause[0], "RangeVar") ?? {};
  return fromClause.length === 1 && schemaname === "pg_catalog" && relname === "pg_settings";
}

/** Of the outermost query: the writes in its WITH can't read what it shows. */
function noteShown(needs: Needs, { targetList }: SelectStmt): void {
  walk(targetList, (field, value) => {
    if (field === "FuncCall") {
      needs.onlyShown.add(value);
    }
    return field !== "SelectStmt";
  });
}

function planWith(needs: Needs, node: Node): ShardPlan {
  const { setting } = needs;
  const scope = { items: [], searchPath: setting.searchPath };
  const [query, create, copy] = [as(node, "SelectStmt"), as(node, "CreateTableAsStmt"), as(node, "CopyStmt")];
  const made = intoOf(node)?.rel;
  if (made !== undefined) {
    if (!becomesTemporary(made, setting)) {
      return refused("unsupported", "a definition inside another statement");
    }
    needs.atHome(made.relname ?? "");
  }
  if (copy?.filename !== undefined) {
    return refused("unsupported", "COPY with a file or a program of the server");
  }
  const inner = (create ?? copy ?? as(node, "ExplainStmt") ?? as(node, "DeclareCursorStmt"))?.query;
  if (inner !== undefined) {
    const plan = planWith(needs, inner);
    return needs.traits.has("changes map") ? refused("map_call", "a change of the map") : plan;
  }
  if (copy !== undefined) {
    return planCopy(needs, copy);
  }
  const call = as(node, "CallStmt");
  if (query !== undefined) {
    if (
      query.withClause?.ctes?.some(
        (each) => as(as(each, "CommonTableExpr")?.ctequery, "SelectStmt") === undefined,
      )
    ) {
      noteShown(needs, query);
    }
    readQuery(needs, query, scope);
    if (
      (needs.traits.has("sets") || needs.traits.has("sets own")) &&
      needs.keys.length === 0 &&
      readsOnlySettings(query)
    ) {
      return planWith(new Needs(setting), { SelectStmt: { ...query, fromClause: [] } });
    }
  } else if (call !== undefined) {
    readExpressions(needs, { FuncCall: call.funccall }, scope);
    if (!needs.traits.has("declared code")) {
      needs.traits.add("own code");
    }
  } else if (/^(Insert|Update|Delete|Merge)Stmt$/.test(tagOf(node))) {
    return planOf(needs, readWrite(needs, node, scope, true).spread);
  } else {
    return planCommand(node, setting);
  }
  return planOf(needs);
}

function planMain(statement: Node, setting: Setting): ShardPlan {
  const needs = new Needs(setting);
  needs.main = as(statement, "SelectStmt") ?? as(statement, "UpdateStmt") ?? as(statement, "DeleteStmt");
  const plan = withTried(withById(planWith(needs, statement), needs), needs, statement);
  return withStart(orFromOne(plan, statement, setting), needs, statement);
}

function planInsert(insert: InsertStmt, setting: Setting, plan: (node: Node) => ShardPlan): ShardPlan {
  const [needs, statement] = [new Needs(setting), { InsertStmt: insert }];
  return withTried(orComputed(planWith(needs, statement), insert, setting, plan), needs, statement);
}

/** If each copy of a reference table would get other rows from an UPDATE or DELETE, one shard may compute them for all. */
function orFromOne(first: ShardPlan, node: Node, setting: Setting): ShardPlan {
  if (
    first.kind !== "refused" ||
    !/^reference_(differs|from_shards)$/.test(first.refusal.id) ||
    !/^(Update|Delete)Stmt$/.test(tagOf(node))
  ) {
    return first;
  }
  const sourceAt = (place: "home" | "anywhere"): ShardPlan => {
    const needs = new Needs(setting);
    readWrite(needs, node, { items: [], searchPath: setting.searchPath }, true);
    void (place === "home" && needs.atHome(first.refusal.name));
    return needs.written.splice(0).length === 1 ? planOf(needs) : first;
  };
  const [alone, atHome] = [sourceAt("anywhere"), sourceAt("home")];
  const wide = atHome.kind === "one" ? atHome.otherwise : atHome;
  const gathered = wide.kind === "gather" ? wide : first;
  const source =
    alone.kind === "one"
      ? { ...alone, otherwise: gathered }
      : /^(any|place)$/.test(alone.kind)
        ? alone
        : gathered;
  return source === first ? first : { kind: "computed", form: "changes", source, refusal: first.refusal };
}

/** What is refused as a whole may run in parts. */
function orInParts(first: ShardPlan, node: Node, setting: Setting): ShardPlan {
  if (first.kind === "one") {
    const otherwise = orInParts(first.otherwise, node, setting);
    return otherwise === first.otherwise ? first : { ...first, otherwise };
  }
  if (first.kind !== "refused" || !/^(Select|Insert|Update|Delete|Merge)Stmt$/.test(tagOf(node))) {
    return first;
  }
  const parts = partsOf(node, setting, (part) => {
    const needs = new Needs(setting);
    planWith(needs, part);
    return needs;
  });
  const source = { kind: "everywhere", changes: "rows" } as const;
  return parts === undefined
    ? first
    : { kind: "computed", form: "parts", parts, source, refusal: first.refusal };
}

function planAsWritten(statement: Node, setting: Setting): ShardPlan {
  const plan = (node: Node): ShardPlan => planWith(new Needs(setting), node);
  const insert = as(statement, "InsertStmt");
  return insert === undefined
    ? (planFilled(statement, setting) ??
        planSameCall(statement, setting) ??
        orComputedInWith(
          orInParts(planMain(statement, setting), statement, setting),
          statement,
          setting,
          plan,
        ))
    : orInParts(planInsert(insert, setting, plan), statement, setting);
}

/** S5: a plan gives the answer of one PostgreSQL that has all rows, or it is a refusal. */
export function planStatement(statement: Node, setting: Setting): ShardPlan {
  try {
    const plan = (node: Node): ShardPlan => planAsWritten(node, setting);
    return orWithConstants(plan(statement), statement, setting, plan);
  } catch (error) {
    if (error instanceof Refused) {
      return { kind: "refused", refusal: error.refusal };
    }
    // The parser takes deeper nesting than the stack does here.
    if (error instanceof RangeError) {
      return refused("too_complex", "this statement");
    }
    throw error;
  }
}
