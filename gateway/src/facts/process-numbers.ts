/**
 * Where a text names processes: arguments of functions that take a process id, and what is compared with the `pid` of a
 * view of processes. Numbers anywhere else are the client's own matter.
 */
import { statementsOf } from "./parser.ts";

type Tree = { readonly [key: string]: unknown };

export type ProcessNumbers = {
  /** Offsets of constants, in bytes; true: that process is to end. */
  readonly constants: ReadonlyMap<number, boolean>;
  /** The same of parameters, by their numbers from 1. */
  readonly parameters: ReadonlyMap<number, boolean>;
};

/** Their first argument is one. */
const takeProcess = new Set([
  "pg_cancel_backend",
  "pg_terminate_backend",
  "pg_blocking_pids",
  "pg_safe_snapshot_blocking_pids",
  "pg_stat_get_activity",
]);
const processViews = /^pg_(stat_activity|locks|stat_ssl|stat_gssapi)$/;
/** pid = 5, pid <> 5, pid IN (5, 6), pid = ANY (...), pid IS DISTINCT FROM 5 */
const comparisons = new Set([
  "AEXPR_OP",
  "AEXPR_OP_ANY",
  "AEXPR_OP_ALL",
  "AEXPR_IN",
  "AEXPR_DISTINCT",
  "AEXPR_NOT_DISTINCT",
]);
const longestParsed = 64 * 1024;
/** The tables around an expression. */
type Around = {
  /** A view of processes is among them: `pid` is its column. */
  readonly processes: boolean;
  /** Names of the others: `a.pid` is something else there. */
  readonly others: readonly string[];
};
const nowhere: Around = { processes: false, others: [] };
const none: ProcessNumbers = { constants: new Map(), parameters: new Map() };

/** Of the text in [start, end). */
export function processNumbersIn(bytes: Buffer, start: number, end: number): ProcessNumbers {
  if (end - start > longestParsed) {
    return none;
  }
  // One character for each byte, whatever the client's encoding: so an offset is one in the bytes.
  const text = bytes.latin1Slice(start, end).replace(/[\x80-\xff]/g, "_");
  const found = new Finder();
  try {
    found.walk(statementsOf(text), nowhere);
  } catch {
    return none; // the server won't understand it either
  }
  return found;
}

class Finder implements ProcessNumbers {
  readonly constants = new Map<number, boolean>();
  readonly parameters = new Map<number, boolean>();

  walk(node: unknown, around: Around): void {
    if (typeof node !== "object" || node === null) {
      return;
    }
    const tree = node as Tree;
    const tables = [tree["fromClause"], tree["usingClause"], tree["relation"]].flatMap(tablesIn);
    const here = tables.length === 0 ? around : aroundOf(tables);
    const call = tree["FuncCall"] as Tree | undefined;
    const called = lastName(call?.["funcname"]);
    if (call !== undefined && takeProcess.has(called)) {
      this.#value((call["args"] as unknown[] | undefined)?.[0], called === "pg_terminate_backend");
    }
    const expression = tree["A_Expr"] as Tree | undefined;
    if (
      expression !== undefined &&
      comparisons.has(String(expression["kind"])) &&
      /^(=|<>)$/.test(lastName(expression["name"]))
    ) {
      const { lexpr, rexpr } = expression;
      if (isProcessColumn(lexpr, here)) {
        this.#value(rexpr);
      }
      if (isProcessColumn(rexpr, here)) {
        this.#value(lexpr);
      }
    }
    for (const each of Object.values(tree)) {
      this.walk(each, here);
    }
  }

  /** 5, '5', 5::int, $1, ARRAY[5, $1] */
  #value(node: unknown, ends = false): void {
    const tree = (node ?? {}) as Tree;
    const constant = tree["A_Const"] as Tree | undefined;
    const cast = tree["TypeCast"] as Tree | undefined;
    const parameter = tree["ParamRef"] as Tree | undefined;
    const list = (tree["List"] as Tree | undefined)?.["items"];
    const array = (tree["A_ArrayExpr"] as Tree | undefined)?.["elements"];
    if (constant !== undefined) {
      this.constants.set(Number(constant["location"]) + (constant["sval"] === undefined ? 0 : 1), ends);
    } else if (parameter !== undefined) {
      const number = Number(parameter["number"]);
      this.parameters.set(number, ends || this.parameters.get(number) === true);
    } else if (cast !== undefined) {
      this.#value(cast["arg"], ends);
    }
    for (const each of (list ?? array ?? []) as unknown[]) {
      this.#value(each, ends);
    }
  }
}

/** The last part of a name. */
function lastName(parts: unknown): string {
  const last = (parts as readonly Tree[] | undefined)?.at(-1)?.["String"] as Tree | undefined;
  return String(last?.["sval"] ?? "");
}

function isProcessColumn(node: unknown, { processes, others }: Around): boolean {
  const column = (node as Tree | undefined)?.["ColumnRef"] as Tree | undefined;
  const fields = column?.["fields"] as readonly Tree[] | undefined;
  return processes && lastName(fields) === "pid" && !others.includes(lastName(fields?.slice(0, -1)));
}

/** All that are named behind FROM, also in joins and subqueries. */
function tablesIn(node: unknown): readonly Tree[] {
  if (typeof node !== "object" || node === null) {
    return [];
  }
  const own = (node as Tree)["relname"] === undefined ? [] : [node as Tree];
  return [...own, ...Object.values(node).flatMap(tablesIn)];
}

function aroundOf(tables: readonly Tree[]): Around {
  const others = tables.filter(({ relname }) => !processViews.test(String(relname)));
  const nameOf = ({ alias, relname }: Tree): string =>
    String((alias as Tree | undefined)?.["aliasname"] ?? relname);
  return { processes: others.length < tables.length, others: others.map(nameOf) };
}
