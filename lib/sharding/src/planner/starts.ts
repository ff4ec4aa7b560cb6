/**
 * Where a call of an undeclared function starts. Home can run any function, but each of its statements for another shard is
 * then a call to the gateway. So the planner reads the function's statements. If they use only reference tables and the
 * rows of the key in one argument, and nothing that could tell one shard from another, the call starts on that key's shard.
 *
 * The function stays an undeclared one for the shard, which checks the keys of each statement as it does at home.
 * See docs/internals/decisions.md#0053-calls.
 */
import type { FuncCall, Node, RangeVar } from "libpg-query";
import { builtInNamed } from "../built-ins.ts";
import type { Definition, FunctionCode } from "../function-code.ts";
import { scalarTypes } from "../key-values.ts";
import type { Group, Routine, ShardMap } from "../map.ts";
import type { ShardPlan } from "../plans.ts";
import { type Body, readPlpgsql } from "../texts/plpgsql.ts";
import { tokensOf } from "../texts/tokens.ts";
import { readExpressions } from "./expressions.ts";
import { itemOf, type Scope } from "./names.ts";
import { Needs, type Trait } from "./needs.ts";
import { inputsOf } from "./places.ts";
import { readQuery } from "./queries.ts";
import { as, namesOf, tagOf, walk } from "./tree.ts";
import { sourcesOf } from "./values.ts";
import { readWrite } from "./writes.ts";

type Key = NonNullable<Routine["key"]>;

/** What code needs. "home": it may need something that only home has, or may show where it runs. */
type Reach = "home" | "no rows" | "any rows" | Key;

const harmlessTraits: ReadonlySet<Trait> = new Set<Trait>([
  "varies",
  "varies once",
  "own code",
  "locks",
  "reads reference",
]);

/** The gateway serves nobody while it reads texts, so one statement may have only so much of them read. */
const maxCharactersForStatement = 128 * 1024;

/** The other random functions follow the session's seed. */
const unseeded = /^(gen_random_uuid|uuidv\d|clock_timestamp|timeofday)$/;

/** Those of the application, and those that a session usually sets. Others, such as `port`, may describe the server. */
const settingsOfSession = /^((?!quorate)\w+\..*|timezone|role|search_path|application_name)$/i;

function isSameEverywhere(name: string, { args = [] }: FuncCall): boolean {
  if (/^(current_setting|pg_show_all_settings)$/.test(name)) {
    return settingsOfSession.test(as(as(args[0], "TypeCast")?.arg ?? args[0], "A_Const")?.sval?.sval ?? "");
  }
  return (builtInNamed(name)?.class ?? "same") === "same" || unseeded.test(name);
}

/** Types and items whose values belong to one shard. The planner doesn't see the types of variables and arguments. */
const ofOneShard =
  /^(refcursor|oid|reg(class|proc|procedure|namespace|role|oper|operator|collation)|pg_routine_oid|pg_temp\w*)$/;

const namesOneShard = (text: string): boolean =>
  tokensOf(text).some(({ kind, start, end, value }) =>
    ofOneShard.test(kind === "name" ? text.slice(start + 1, end - 1) : value),
  );

/** What two pieces of code need together. */
function both(one: Reach, other: Reach): Reach {
  if (one === "home" || other === "no rows") {
    return one;
  }
  if (other === "home" || one === "no rows") {
    return other;
  }
  const isSame =
    typeof one === "object" &&
    typeof other === "object" &&
    one.group === other.group &&
    one.position === other.position &&
    one.name === other.name;
  return isSame ? one : "any rows";
}

/** Of one map. Its memory has at most one entry for each of the map's routines. */
class Starts {
  readonly #map: ShardMap;
  readonly #code: FunctionCode;
  /** A function may run with any role and search path, so a name may mean an object of any schema. */
  readonly #everySchema: readonly string[];
  readonly #known = new Map<Routine, Reach>();
  #charactersLeft = 0;

  constructor(map: ShardMap, code: FunctionCode) {
    this.#map = map;
    this.#code = code;
    this.#everySchema = [...map.schemas.keys()].filter((name) => name !== "pg_catalog");
  }

  /** Adds the keys of the functions that a client's statement calls to its needs. True: it needs nothing besides those. */
  addKeys(needs: Needs): boolean {
    this.#charactersLeft = maxCharactersForStatement;
    return this.#addCalls(needs) === "no rows";
  }

  #addCalls(needs: Needs): Exclude<Reach, Key> {
    const isOrdinary =
      needs.places.size === 0 &&
      !(needs.traits.has("locks") && needs.traits.has("reads reference")) &&
      [...needs.traits].every((trait) => harmlessTraits.has(trait)) &&
      [...needs.read].every((table) => !this.#code.guarded.has(table)) &&
      needs.written.every(
        ({ relation }) =>
          relation?.kind === "sharded" &&
          (this.#code.fired.get(relation) ?? []).every((each) => this.#reachOf(each) !== "home"),
      );
    let rest: Exclude<Reach, Key> = "no rows";
    for (const { call, scope } of isOrdinary ? needs.calls : []) {
      const names = namesOf(call.funcname);
      const name = names.at(-1) ?? "";
      const reach = needs
        .routines(names, scope.searchPath)
        .filter(({ schema }) => schema !== "pg_catalog")
        .reduce<Reach>((sum, { routine }) => both(sum, this.#reachOf(routine)), "no rows");
      if (reach === "home" || !isSameEverywhere(name, call) || names.at(-2)?.startsWith("pg_temp") === true) {
        return "home";
      }
      if (reach === "any rows") {
        rest = reach;
      } else if (reach !== "no rows") {
        const { args = [] } = call;
        const named = args.map((each) => as(each, "NamedArgExpr")).find((each) => each?.name === reach.name);
        const from = sourcesOf([named?.arg ?? args[reach.position]], scope);
        needs.newKey(reach.group, from, { id: "key_unknown", name });
      }
    }
    return isOrdinary ? rest : "home";
  }

  /** Of all functions with one name. One that calls itself stays at home. */
  #reachOf(routine: Routine | undefined): Reach {
    const definitions = routine && this.#code.definitions.get(routine);
    if (routine === undefined || definitions === undefined || routine.same === true) {
      return "home";
    }
    if (!this.#known.has(routine)) {
      this.#known.set(routine, "home");
      try {
        this.#known.set(routine, definitions.map((each) => this.#read(each)).reduce(both));
      } catch {
        // The parser or the planner has refused one of its statements.
      }
    }
    return this.#known.get(routine) ?? "home";
  }

  #read(definition: Definition): Reach {
    const { source, language, head = "", settings, defaults } = definition;
    this.#charactersLeft -= source?.length ?? 0;
    if (
      source === undefined ||
      this.#charactersLeft < 0 ||
      settings?.some((each) => /^quorate/i.test(each)) === true
    ) {
      return "home";
    }
    const body =
      language === "sql" ? { statements: [source], assigned: new Set<string>() } : readPlpgsql(source);
    if (body === undefined || namesOneShard(head) || namesOneShard(source)) {
      return "home";
    }
    const texts = [...body.statements, ...(defaults ? [`SELECT ${defaults}`] : [])];
    return texts
      .flatMap((text) => this.#code.parse(text) ?? [{}])
      .reduce<Reach>(
        (sum, { stmt }) =>
          sum === "home" || stmt === undefined
            ? "home"
            : both(sum, this.#readStatement(stmt, definition, body)),
        "no rows",
      );
  }

  #readStatement(node: Node, definition: Definition, body: Body): Reach {
    const needs = new Needs({ map: this.#map, searchPath: this.#everySchema });
    const given = keyArgumentsOf(definition, body);
    const fields = given.map(({ name, position, type }) => ({
      name,
      column: needs.flows.madeOf(type, [{ kind: "parameter", number: position + 1, type, list: false }]),
    }));
    const outer: Scope = {
      items: [itemOf({ name: definition.name, shape: { fields, open: false } })],
      searchPath: this.#everySchema,
    };
    const scope: Scope = { items: [], outer, searchPath: this.#everySchema };
    const [query, call] = [as(node, "SelectStmt"), as(node, "CallStmt")];
    if (query !== undefined) {
      readQuery(needs, query, scope);
    } else if (call !== undefined) {
      readExpressions(needs, { FuncCall: call.funccall }, scope);
    } else if (/^(Insert|Update|Delete|Merge)Stmt$/.test(tagOf(node))) {
      readWrite(needs, node, scope, true);
    } else {
      return "home";
    }
    const rest = this.#hasClearNames(node) ? this.#addCalls(needs) : "home";
    const reaches = inputsOf(needs.keys, needs.flows.limits())?.map((input): Reach => {
      const isPlain = input.kind === "parameter" && !input.list;
      const found = given.find(({ position }) => isPlain && position === input.number - 1);
      return found?.type === input.group.type
        ? { group: input.group, position: found.position, name: found.name }
        : "any rows";
    });
    return (reaches ?? ["any rows" as const]).reduce(both, rest);
  }

  /** Whether it makes no table, and each name of a table means the same one under every search path. */
  #hasClearNames(node: Node): boolean {
    let isClear = true;
    walk(node, (field, value) => {
      const { relname, schemaname } = (value ?? {}) as RangeVar;
      if (relname !== undefined && schemaname === undefined) {
        const schemas = this.#everySchema.filter((each) =>
          this.#map.schemas.get(each)?.relations.has(relname),
        );
        isClear &&= schemas.length <= 1 && !relname.startsWith("pg_");
      }
      isClear &&= field !== "intoClause";
      return isClear;
    });
    return isClear;
  }
}

/** The arguments that keep their value and have a key's type. After an output argument, positions are counted in several ways. */
function keyArgumentsOf(
  { names, modes, types = [] }: Definition,
  { assigned }: Body,
): { readonly name: string; readonly position: number; readonly type: Group["type"] }[] {
  return types.flatMap((oid, position) => {
    const [name, type] = [names?.[position] ?? "", scalarTypes.get(oid)];
    const isInput = modes?.slice(0, position + 1).every((mode) => mode === "i" || mode === "b") ?? true;
    const isKept = !assigned.has(name.toLowerCase()) && !assigned.has(`$${position + 1}`);
    return type !== undefined && isInput && isKept ? [{ name, position, type }] : [];
  });
}

const startsOfMaps = new WeakMap<ShardMap, Starts>();

/** For a statement that goes home only because it calls undeclared functions. Temporary tables might hide what those name. */
export function withStart(plan: ShardPlan, needs: Needs, statement: Node): ShardPlan {
  const { map, temporary } = needs.setting;
  const node = as(statement, "ExplainStmt")?.query ?? statement;
  const onlyCalls =
    plan.kind === "place" &&
    /^(Select|Call)Stmt$/.test(tagOf(node)) &&
    needs.keys.length + needs.read.size === 0;
  if (!onlyCalls || !needs.traits.has("own code") || map.code === undefined || temporary !== undefined) {
    return plan;
  }
  const starts = startsOfMaps.get(map) ?? new Starts(map, map.code);
  startsOfMaps.set(map, starts);
  const keys = starts.addKeys(needs) ? inputsOf(needs.keys, needs.flows.limits()) : undefined;
  return keys === undefined || keys.length === 0
    ? plan
    : { kind: "one", keys, at: undefined, otherwise: plan, startsAway: true };
}
