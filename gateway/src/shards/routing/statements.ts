/** Texts of a sharded database, taken apart and planned. Both are kept for the next time. */

import {
  explainedByShards,
  type LoadedMap,
  planStatement,
  policiesMayRoute,
  type Setting,
  type ShardPlan,
  type Statement,
  securedTables,
  splitStatements,
} from "@quorate/sharding";
import type { CreateTableAsStmt, ExecuteStmt, FuncCall, Node, RangeVar, WithClause } from "libpg-query";
import { statementsOf } from "../../facts/parser.ts";
import type { Readers } from "../transactions/transactions.ts";
import { allowsFastPath, type Duty, dutiesOf, type Subject } from "./duties.ts";
import { type Outline, treeOf } from "./outline.ts";
import type { KnownText } from "./plan-cache.ts";
import { askPlanner, notPlanned } from "./planner-threads.ts";
import { hasKeys, rivalsOf } from "./rivals.ts";

/** What names mean for some sessions. Plans last as long as it does. */
export type Scope = Setting & {
  readonly map: LoadedMap;
  /** In lower case: what the search path was made of. It has the names of the user and of the role, and the setting. */
  readonly madeOf: string;
};

/** What a server says of a statement: the body of ParameterDescription, and RowDescription or NoData. */
export type Description = { readonly types: Buffer; readonly rows: Buffer };

/** How the shards can answer a statement that reads several of them, see execution/pieces.ts. */
export type GatherOutcome =
  "late" | "transaction" | "turns" | "staged" | "final" | "merged" | "totals" | "whole" | "apart";

export type Planned = {
  readonly plan: ShardPlan;
  /** It runs code of the user, which may change settings. */
  readonly runsCode: boolean;
  /** Schemas with a sharded table or a view that one of its names would mean under another search path. */
  readonly rivals: readonly string[];
  /** It may change the key of a row to which policies apply. */
  readonly mayMoveSecuredRows: boolean;
  /** Row-level security may confine it to one shard, see policies.ts. `relations`: those that it names. */
  readonly policies?: { readonly relations: string; readonly onlyIfNeeded: boolean } | undefined;
  /** Who may read sharded tables while it runs. */
  readonly readers: Readers;
  readonly duties: readonly Duty[];
  /** It may take the fast path, if its values and the state of its session allow that. */
  readonly fastPath: boolean;
  /** By the types that the client has given. */
  readonly descriptions: Map<string, Description>;
  /** What the shards made of it when it last ran on several. */
  outcome?: GatherOutcome | undefined;
  /** A shard has said that it can't tell where the rows of this statement are, see execution/tries.ts. */
  cannotBeTried?: true;
};

export type Parsed = Statement & { readonly plans: WeakMap<Scope, Planned> };

type Tag = Node extends infer Each ? (Each extends unknown ? keyof Each : never) : never;
type Content<Name extends Tag> = Extract<Node, Record<Name, unknown>>[Name];

/** The node's content, if it has this tag. */
export const as = <Name extends Tag>(node: Node | undefined, tag: Name): Content<Name> | undefined =>
  (node as Partial<Record<Name, Content<Name>>> | undefined)?.[tag];

export const kindOf = (node: Node): string => Object.keys(node)[0] ?? "";

/** Also behind EXPLAIN. */
export const createdBy = (node: Node | undefined): CreateTableAsStmt | undefined =>
  as(as(node, "ExplainStmt")?.query ?? node, "CreateTableAsStmt");

/** Of EXECUTE, also behind EXPLAIN and CREATE TABLE AS. */
export const executedBy = (node: Node | undefined): ExecuteStmt | undefined =>
  as((createdBy(node) ?? as(node, "ExplainStmt"))?.query ?? node, "ExecuteStmt");

export type Call = { readonly name: string; readonly args: readonly Node[] };

/** The functions and procedures that it calls, without their schemas. */
export function callsIn(node: Node): Call[] {
  const calls: Call[] = [];
  const left: unknown[] = [node];
  for (let next = left.pop(); next !== undefined; next = left.pop()) {
    const { funcname, args = [] } = next as FuncCall;
    if (funcname !== undefined) {
      calls.push({ name: as(funcname.at(-1), "String")?.sval ?? "", args });
    }
    for (const field in next as object) {
      const value = (next as Record<string, unknown>)[field];
      if (typeof value === "object" && value !== null) {
        left.push(value);
      }
    }
  }
  return calls;
}

function relationsIn(node: Node): string {
  const names: unknown[] = [];
  JSON.stringify(node, (field, value) => (/^(rel|schema)name$/.test(field) ? void names.push(value) : value));
  return names.join("\0");
}

/** A view may stand for any table. */
function mayMoveSecuredRows(text: string, node: Node, { map }: Scope): boolean {
  const secured = securedTables(map);
  const names = secured.size > 0 && /\bupdate\b/i.test(text) ? relationsIn(node).split("\0") : [];
  return [...map.schemas.values()].some(({ relations }) =>
    names
      .flatMap((name) => relations.get(name) ?? [])
      .some((each) => each.kind === "view" || secured.has(each)),
  );
}

/** "none" costs a change of settings. Without a rival no name could mean a sharded table. */
function readersOf({ plan, rivals }: Subject): Readers {
  if (plan.kind === "everywhere" && plan.calls === true) {
    return "same";
  }
  const query = plan.kind === "filled" ? plan.source : plan;
  if (query.kind === "one" && query.nested === true) {
    return "declared";
  }
  return rivals.length > 0 && !hasKeys(plan) ? "none" : "refuse";
}

export function planned(statement: Parsed, scope: Scope): Planned {
  let known = statement.plans.get(scope);
  if (known === undefined) {
    const node = explainedByShards(statement) ?? statement.node;
    const plan = planStatement(node, scope);
    const isOwn = ({ name }: Call) =>
      [...scope.map.schemas].some(
        ([schema, { routines }]) => schema !== "pg_catalog" && schema !== "quorate" && routines.has(name),
      );
    const rivals = rivalsOf(node, scope);
    const calls = callsIn(node);
    const mayRoute = policiesMayRoute(node, scope, plan);
    const policies = mayRoute && { relations: relationsIn(node), onlyIfNeeded: mayRoute === "if needed" };
    const subject: Subject = {
      kind: kindOf(statement.node),
      text: statement.text,
      calls,
      plan,
      rivals,
      scope,
      isUnderPolicies: policies !== undefined,
    };
    const duties = dutiesOf(subject);
    known = {
      plan,
      rivals,
      policies,
      mayMoveSecuredRows: mayMoveSecuredRows(statement.text, node, scope),
      readers: readersOf(subject),
      duties,
      fastPath: allowsFastPath(subject, duties),
      runsCode: kindOf(node) === "DoStmt" || calls.some(isOwn),
      descriptions: new Map(),
    };
    statement.plans.set(scope, known);
  }
  return known;
}

/** Of texts in one generation. Their trees take about thirty times as much. */
const keptCharacters = 256 * 1024;

/** Parsing, planning or dealing out more would hold up other clients. */
export const isLarge = ({ length }: { readonly length: number }): boolean => length > 12 * 1024;

/** Another thread has parsed it. This one parses `source` only if somebody reads beyond the outline. */
function lazily(
  { text, offset, outline }: { text: string; offset: number; outline: Outline | undefined },
  source: string,
): Parsed {
  let parsed: Node | undefined;
  const whole = (): Node => {
    parsed ??= read(source)?.[0]?.node;
    if (parsed === undefined) {
      throw notPlanned("it can't be parsed");
    }
    return parsed;
  };
  const top = outline && treeOf(outline, whole);
  return {
    text,
    offset,
    get node() {
      return top ?? whole();
    },
    plans: new WeakMap(),
  };
}

export class Texts {
  #known = new Map<string, readonly Parsed[]>();
  #older = new Map<string, readonly Parsed[]>();
  #characters = 0;
  /** A text with a trace id never comes again after its request. It must not displace those that do. */
  #traced: { readonly text: string; readonly statements: readonly Parsed[] | undefined } | undefined;

  /** Undefined: it can't be parsed. */
  async statementsOf(text: string): Promise<readonly Parsed[] | undefined> {
    if (!isLarge(text) || this.#known.has(text) || this.#older.has(text)) {
      return this.statementsNow(text);
    }
    const found = await askPlanner("read", text);
    // A template is made of a single statement, and looks its constants up in the whole text.
    const statements = found?.map((each) => lazily(each, found.length === 1 ? text : each.text));
    return this.#keep(text, statements);
  }

  /** Undefined: it can't be parsed. */
  statementsNow(text: string): readonly Parsed[] | undefined {
    const known = this.#known.get(text);
    if (known !== undefined) {
      return known;
    }
    if (text.length < keptCharacters / 4 && text.includes("traceparent='")) {
      const last = this.#traced?.text === text ? this.#traced.statements : undefined;
      this.#traced = { text, statements: last ?? read(text) };
      return this.#traced.statements;
    }
    return this.#keep(text, this.#older.get(text) ?? read(text));
  }

  #keep(text: string, statements: readonly Parsed[] | undefined): readonly Parsed[] | undefined {
    if (statements !== undefined && text.length < keptCharacters / 4) {
      this.#characters += text.length + 50;
      if (this.#characters > keptCharacters) {
        [this.#older, this.#known, this.#characters] = [this.#known, new Map(), text.length];
      }
      this.#known.set(text, statements);
    }
    return statements;
  }
}

export function read(text: string): Parsed[] | undefined {
  try {
    const parsed = /^[ \t\n\r\f;]*$/.test(text) ? [] : (statementsOf(text) ?? []);
    return splitStatements(text, parsed).map((statement) => ({ ...statement, plans: new WeakMap() }));
  } catch {
    return undefined;
  }
}

/** What statements have in common that probably need one, too. Empty: nothing. A procedure may want to commit next time. */
export function subjectOf(node: Node): string {
  const { relation } = Object.values(node)[0] as { relation?: RangeVar };
  if (relation !== undefined) {
    // An update that moves a row to another shard says nothing about those that set other columns.
    const columns = (as(node, "UpdateStmt")?.targetList ?? []).map((each) => as(each, "ResTarget")?.name);
    return [kindOf(node), relation.relname, ...columns].join(" ");
  }
  return kindOf(node) === "SelectStmt"
    ? callsIn(node)
        .map(({ name }) => name)
        .join()
    : "";
}

export const mayCommit = (node: Node): boolean => /^(Call|Do)Stmt$/.test(kindOf(node));

/** What Parse or PREPARE has made. */
export type Prepared = {
  readonly text: string;
  /** Undefined: the text is empty. */
  readonly statement: Parsed | undefined;
  /** As in Parse, until the client is told what a server has made of them. */
  types: Buffer;
  /** Of the rows that the client was told of. */
  shape: number | undefined;
  /** When it was made. A failed transaction can't ask a shard. */
  described?: Description;
  /** PREPARE has made it. Its rows must keep their shape. */
  readonly fixed?: boolean;
  /** As the fast path has last found it. */
  known?: KnownText | undefined;
};

export function writesInWith(node: Node): boolean {
  const { withClause } = Object.values(node)[0] as { withClause?: WithClause };
  return withClause?.ctes?.some((each) => !as(as(each, "CommonTableExpr")?.ctequery, "SelectStmt")) === true;
}
