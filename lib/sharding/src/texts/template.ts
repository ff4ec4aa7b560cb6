/**
 * A statement with holes in the place of its constants, so that one plan serves all texts that differ only in those.
 * The holes are where the parser has found constants, and all other bytes must be equal. The planner sees parameters
 * there, so it can't rely on a value.
 */
import type { A_Const, Node } from "libpg-query";
import type { Spans } from "../quick-route.ts";

/** "negative": a minus and digits. "decimal": digits with a point among them. */
type Hole = "digits" | "negative" | "decimal" | "string";

export type Template = {
  /** The text without its holes. */
  readonly fixed: Uint8Array;
  /** Each with its place in `fixed`. */
  readonly holes: readonly { readonly kind: Hole; readonly at: number }[];
  /** The first hole is `$1`. A decimal is no key, and stays. */
  readonly node: Node;
};

const [quote, minus, point] = [0x27, 0x2d, 0x2e];
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

const isDigit = (byte: number): boolean => byte >= 0x30 && byte <= 0x39;
const isLetter = (byte: number): boolean =>
  ((byte | 32) >= 0x61 && (byte | 32) <= 0x7a) || byte === 0x5f || byte === 0x24 || byte >= 0x80;

/** These give where it ends, or -1 if there is none. */
function afterDigits(bytes: Uint8Array, start: number, end: number): number {
  let at = start;
  while (at < end && isDigit(bytes[at] as number)) {
    at++;
  }
  return at === start ? -1 : at;
}

function afterString(bytes: Uint8Array, start: number, end: number): number {
  for (let at = start + 1; at < end; at++) {
    if (bytes[at] === quote && (++at === end || bytes[at] !== quote)) {
      return at;
    }
  }
  return -1;
}

function afterHole(kind: Hole, bytes: Uint8Array, start: number, end: number): number {
  switch (kind) {
    case "digits":
      return afterDigits(bytes, start, end);
    case "string":
      return bytes[start] === quote ? afterString(bytes, start, end) : -1;
    case "negative":
      return bytes[start] === minus ? afterDigits(bytes, start + 1, end) : -1;
    case "decimal": {
      const whole = afterDigits(bytes, start, end);
      return whole > 0 && bytes[whole] === point ? afterDigits(bytes, whole + 1, end) : -1;
    }
    default:
      return kind satisfies never;
  }
}

type Found = { readonly kind: Hole; readonly start: number; readonly end: number };

/** Undefined: it isn't written in one of the plainest ways, such as E'…', 1e5, 0x1F, or a string that is continued. */
function holeOf({ ival, fval, sval, location = -1 }: A_Const, bytes: Uint8Array): Found | undefined {
  const number = ival === undefined ? fval?.fval : String(ival.ival ?? 0);
  const signed = bytes[location] === minus;
  const kind = sval ? "string" : number?.includes(".") ? "decimal" : signed ? "negative" : "digits";
  const start = kind === "decimal" && signed ? location + 1 : location;
  const end = location < 0 ? -1 : afterHole(kind, bytes, start, bytes.length);
  if (end < 0) {
    return undefined;
  }
  const text = decoder.decode(bytes.subarray(location, end));
  let next = end;
  while (kind === "string" && (bytes[next] ?? 0xff) <= 0x20) {
    next++;
  }
  const byte = bytes[next] ?? 0;
  const whole =
    kind === "string"
      ? text.slice(1, -1).replaceAll("''", "'") === (sval?.sval ?? "") && byte !== quote && byte !== minus
      : text === number && !isLetter(byte) && byte !== point;
  return whole ? { kind, start, end } : undefined;
}

/** A number there may name a column of the result. */
const namesColumns = /^(group|sort|distinct|partition|order)Clause$|^agg_order$/;

/** `bytes`: the text of one statement, in UTF-8 and with standard strings. Undefined: it has parameters already. */
export function templateOf(bytes: Uint8Array, statement: Node): Template | undefined {
  const found = new Map<number, Found & { readonly parameter: { number: number } }>();
  let hasParameters = false;
  const copy = (tree: unknown, keepsNumbers: boolean): unknown => {
    if (Array.isArray(tree)) {
      return tree.map((each) => copy(each, keepsNumbers));
    }
    if (typeof tree !== "object" || tree === null) {
      return tree;
    }
    hasParameters ||= "ParamRef" in tree;
    const hole = "A_Const" in tree ? holeOf(tree.A_Const as A_Const, bytes) : undefined;
    if (hole === undefined || (keepsNumbers && hole.kind !== "string")) {
      const fields = Object.entries(tree);
      return Object.fromEntries(
        fields.map(([name, value]) => [name, copy(value, keepsNumbers || namesColumns.test(name))]),
      );
    }
    const parameter = found.get(hole.start)?.parameter ?? {
      number: 0,
      ...(hole.kind !== "string" && { integer: true }),
    };
    found.set(hole.start, { ...hole, parameter });
    return hole.kind === "decimal" ? tree : { ParamRef: parameter };
  };
  const node = copy(statement, false) as Node;
  const fixed: number[] = [];
  let from = 0;
  const keep = (end: number): number => {
    for (; from < end; from++) {
      fixed.push(bytes[from] as number);
    }
    return fixed.length;
  };
  const holes = [...found.values()]
    .sort((one, other) => one.start - other.start)
    .map(({ kind, start, end, parameter }, index) => {
      const at = keep(start);
      parameter.number = index + 1;
      from = end;
      return { kind, at };
    });
  keep(bytes.length);
  return hasParameters ? undefined : { fixed: Uint8Array.from(fixed), holes, node };
}

/** Whether the text in [start, end) is of this template. `values` then has what is in its holes. */
export function fills(
  { fixed, holes }: Template,
  bytes: Uint8Array,
  start: number,
  end: number,
  values: Spans,
): boolean {
  let at = start;
  let next = 0;
  for (let index = 0; ; index++) {
    const hole = holes[index];
    const stop = hole === undefined ? fixed.length : hole.at;
    if (at + stop - next > end) {
      return false;
    }
    for (; next < stop; next++, at++) {
      if (bytes[at] !== fixed[next]) {
        return false;
      }
    }
    if (hole === undefined) {
      return at === end;
    }
    const after = afterHole(hole.kind, bytes, at, end);
    if (after < 0) {
      return false;
    }
    values.set(index, hole.kind === "string" ? "quoted" : "text", at, after);
    at = after;
  }
}

/** A hash that is the same for the texts of one template, nearly always. It only says where to look. */
export function outlineOf(bytes: Uint8Array, start: number, end: number): number {
  let hash = 0;
  let inWord = false;
  for (let at = start; at < end; at++) {
    const byte = bytes[at] as number;
    if (byte === quote) {
      at = Math.max(at, afterString(bytes, at, end) - 1);
    }
    inWord = isLetter(byte) || (inWord && isDigit(byte));
    if (inWord || !isDigit(byte)) {
      hash = (Math.imul(hash, 31) + byte) | 0;
    }
  }
  return hash >> 1;
}
