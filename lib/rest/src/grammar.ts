/** The grammar of `select`, `order`, filters and logic trees. It knows no schema. */
import { type Field, Scanner, unquote } from "./scanner.ts";

export type Selected = {
  kind: "field";
  alias: string | undefined;
  /** Absent in `count()`. */
  field: Field | undefined;
  cast: string | undefined;
  aggregate: { name: string; cast: string | undefined } | undefined;
};
export type Embedding = {
  kind: "embedding";
  alias: string | undefined;
  name: string;
  hint: string | undefined;
  isInner: boolean;
  isSpread: boolean;
  items: Item[];
};
export type Item = { kind: "star" } | Selected | Embedding;
export type Ordering = { embedding: string | undefined; field: Field; direction: string };

export type Test =
  | { kind: "compare"; operator: string; quantifier: string | undefined; value: string }
  | { kind: "search"; parser: string; language: string | undefined; value: string }
  | { kind: "in"; values: string[] }
  | { kind: "is"; what: string };
export type Filter = { kind: "filter"; isNegated: boolean; field: Field; test: Test };
export type Condition = Filter | { kind: "logic"; isNegated: boolean; operator: string; parts: Condition[] };

const quantifiable = {
  eq: "=",
  gt: ">",
  gte: ">=",
  lt: "<",
  lte: "<=",
  like: "LIKE",
  ilike: "ILIKE",
  match: "~",
  imatch: "~*",
};
const comparisons = new Map(
  Object.entries({
    ...quantifiable,
    neq: "<>",
    isdistinct: "IS DISTINCT FROM",
    cs: "@>",
    cd: "<@",
    ov: "&&",
    sl: "<<",
    sr: ">>",
    nxr: "&<",
    nxl: "&>",
    adj: "-|-",
  }),
);
const searches = new Map(
  Object.entries({
    fts: "to_tsquery",
    plfts: "plainto_tsquery",
    phfts: "phraseto_tsquery",
    wfts: "websearch_to_tsquery",
  }),
);
const operatorName = new RegExp(
  `(?:${[...comparisons.keys(), ...searches.keys()].join("|")}|in|is)(?=[.(])`,
  "y",
);
const filterStart = new RegExp(`^(?:not\\.)?${operatorName.source}(?:\\([^)]*\\))?\\.`);

/** Tells a filter from a function's argument. */
export const looksLikeFilter = (text: string): boolean => filterStart.test(text);

/** A type's name goes into `CAST(… AS name)` unquoted, so it has only words. */
const castOf = (scanner: Scanner): string | undefined =>
  scanner.take("::") && scanner.need(/[\p{L}_][\p{L}\d_ ]*(?:\[\])?/uy, "the name of a type").trim();

function embeddingOf(scanner: Scanner, head: Pick<Embedding, "alias" | "name" | "isSpread">): Embedding {
  const marks: string[] = [];
  while (marks.length < 2 && scanner.take("!")) {
    marks.push(scanner.name());
  }
  scanner.need("(");
  const items = scanner.take(/\s*(?=\))/y) === undefined ? scanner.list(() => itemOf(scanner)) : [];
  scanner.need(")", '"," or ")"');
  return {
    kind: "embedding",
    ...head,
    items,
    isInner: marks.includes("inner"),
    hint: marks.find((mark) => mark !== "inner" && mark !== "left"),
  };
}

function itemOf(scanner: Scanner): Item {
  if (scanner.take("*")) {
    return { kind: "star" };
  }
  const isSpread = scanner.take("...") !== undefined;
  const first = scanner.name();
  const [alias, name] = scanner.take(/:(?!:)/y) ? [first, scanner.name()] : [undefined, first];
  if (!isSpread && name === "count" && scanner.take("()")) {
    return {
      kind: "field",
      alias,
      field: undefined,
      cast: undefined,
      aggregate: { name, cast: castOf(scanner) },
    };
  }
  if (isSpread || scanner.take(/(?=[!(])/y) !== undefined) {
    return embeddingOf(scanner, { alias, name, isSpread });
  }
  const field = scanner.field(name);
  const cast = castOf(scanner);
  const call = scanner.take(/\.(?:sum|avg|count|max|min)\(\)/y);
  return {
    kind: "field",
    alias,
    field,
    cast,
    aggregate: call === undefined ? undefined : { name: call.slice(1, -2), cast: castOf(scanner) },
  };
}

export function parseSelect(text: string): Item[] {
  const scanner = new Scanner("select parameter", text || "*");
  return scanner.whole(scanner.list(() => itemOf(scanner)));
}

export function parseNames(parameter: string, text: string): string[] {
  const scanner = new Scanner(`${parameter} parameter`, text);
  return [...new Set(scanner.whole(scanner.list(() => scanner.name())))];
}

export function parseOrder(text: string): Ordering[] {
  const scanner = new Scanner("order", text);
  return scanner.whole(
    scanner.list(() => {
      const name = scanner.name();
      const embedding = scanner.take("(") && name;
      const field = embedding ? scanner.field() : scanner.field(name);
      if (embedding) {
        scanner.need(")");
      }
      const words = scanner.need(/(?:\.asc|\.desc)?(?:\.nullsfirst|\.nullslast)?/y);
      return {
        embedding,
        field,
        direction: words.replaceAll(".", " ").replace("nulls", "nulls ").toUpperCase(),
      };
    }),
  );
}

/** The name of a parameter: the embeddings that lead to a field, and the field. */
export function parseKey(text: string): { path: string[]; field: Field } {
  const scanner = new Scanner("tree path", text);
  const path: string[] = [];
  let name = scanner.name();
  while (scanner.take(".")) {
    path.push(name);
    name = scanner.name();
  }
  return scanner.whole({ path, field: scanner.field(name) });
}

function elementOf(scanner: Scanner): string {
  const quoted = scanner.take(/"(?:[^"\\]|\\.)*"(?=[,)])/sy);
  return quoted === undefined ? scanner.need(/[^,)]*/y) : unquote(quoted);
}

function elementsOf(scanner: Scanner): string[] {
  scanner.need(/\.\s*\(\s*/y, '"("');
  if (scanner.take(")")) {
    return [];
  }
  const values = [elementOf(scanner)];
  while (scanner.take(",")) {
    values.push(elementOf(scanner));
  }
  scanner.need(")", '"," or ")"');
  return values;
}

function testOf(scanner: Scanner, value: () => string): Test {
  const name = scanner.need(operatorName, '"not" or operator (eq, gt, ...)');
  const operator = comparisons.get(name);
  if (operator !== undefined) {
    const quantifier =
      name in quantifiable
        ? scanner
            .take(/\((?:any|all)\)/y)
            ?.slice(1, -1)
            .toUpperCase()
        : undefined;
    scanner.need(".");
    return {
      kind: "compare",
      operator,
      quantifier,
      value: name.endsWith("like") ? value().replaceAll("*", "%") : value(),
    };
  }
  const parser = searches.get(name);
  if (parser !== undefined) {
    const language = scanner.take(/\([\p{L}\d_]+\)/uy)?.slice(1, -1);
    scanner.need(".");
    return { kind: "search", parser, language, value: value() };
  }
  if (name === "in") {
    return { kind: "in", values: elementsOf(scanner) };
  }
  scanner.need(".");
  const what = scanner.need(
    /null|not_null|true|false|unknown/iy,
    "isVal: (null, not_null, true, false, unknown)",
  );
  return { kind: "is", what: what.replace("_", " ").toUpperCase() };
}

function filterOf(scanner: Scanner, field: Field, value: () => string): Filter {
  return {
    kind: "filter",
    field,
    isNegated: scanner.take("not.") !== undefined,
    test: testOf(scanner, value),
  };
}

export function parseFilter(field: Field, text: string): Filter {
  const scanner = new Scanner("filter", text);
  return scanner.whole(filterOf(scanner, field, () => scanner.need(/.*/sy)));
}

function logicOf(scanner: Scanner, head: string): Condition {
  scanner.need(/\s*\(/y, '"("');
  const parts = scanner.list(() => {
    const inner = scanner.take(/(?:not\.)?(?:and|or)(?=\s*\()/y);
    if (inner !== undefined) {
      return logicOf(scanner, inner);
    }
    const field = scanner.field();
    scanner.need(".");
    return filterOf(scanner, field, () => scanner.take(/\{[^{}]*\}/y) ?? elementOf(scanner));
  });
  scanner.need(")", '"," or ")"');
  return {
    kind: "logic",
    isNegated: head.startsWith("not."),
    operator: head.endsWith("or") ? "OR" : "AND",
    parts,
  };
}

/** `head` is `and`, `or`, `not.and` or `not.or`. */
export function parseLogic(head: string, text: string): Condition {
  const scanner = new Scanner("logic tree", text);
  return scanner.whole(logicOf(scanner, head));
}
