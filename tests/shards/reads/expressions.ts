/** Random expressions. None fails at run time, and none depends on the order of rows. */
import type { Value } from "../lib/random-requests.ts";
import type { Choices } from "./choices.ts";
import { constants, isExact, quoted, type Relation, sqlTypes, type Type } from "./schemas.ts";

/** `isPlain`: a column with its table's alias, which means the same in a subquery. */
export type Term = {
  readonly sql: string;
  readonly type: Type;
  readonly isKey?: boolean;
  readonly isPlain?: boolean;
};

export type Scope = {
  readonly own: readonly Term[];
  readonly outer: readonly Term[];
  readonly relations: readonly Relation[];
};

export interface Subqueries {
  /** Whether the statement may have another table. */
  hasRoom(): boolean;
  /** With these columns, and at most one row if `isScalar`. */
  subquery(scope: Scope, types: readonly Type[], isScalar?: boolean): string;
}

const texts: readonly Type[] = ["text", "icu", "ci"];
const numbers: readonly Type[] = ["int", "num", "float"];
const typeOids: Partial<Record<Type, number>> = { int: 23, text: 25, uuid: 2950, num: 1700, date: 1082 };

/** Two collations that aren't the default can't be compared. */
export const areComparable = ({ type: one }: Term, { type: other }: Term): boolean =>
  one !== "opaque" &&
  (one === other ||
    (numbers.includes(one) && numbers.includes(other)) ||
    (texts.includes(one) && texts.includes(other) && [one, other].includes("text")));

export class Expressions {
  /** `$1` is the first. Some may end up unused. */
  readonly values: Value[] = [];
  readonly #choose: Choices;
  readonly #queries: Subqueries;
  readonly #mayBind: boolean;

  constructor(choose: Choices, queries: Subqueries, mayBind: boolean) {
    this.#choose = choose;
    this.#queries = queries;
    this.#mayBind = mayBind;
  }

  #bind(text: string | null, typeOid: number): string {
    return `$${this.values.push({ typeOid, binary: false, bytes: text === null ? null : Buffer.from(text) })}`;
  }

  /** `isBare`: what stands beside it gives it a type. */
  constant(type: Type, isBare = false): string {
    const choose = this.#choose;
    const some = choose.value<string>(constants[type === "opaque" ? "text" : type]);
    const text = choose.maybe(0.03) ? null : some;
    const cast = isBare ? "" : `::${sqlTypes[type]}`;
    if (choose.maybe(0.4) && this.#mayBind) {
      return `${this.#bind(text, choose.maybe(0.3) ? (typeOids[type] ?? 0) : 0)}${cast}`;
    }
    if (text !== null && (type === "int" || type === "num")) {
      return text.startsWith("-") ? `(${text})` : text;
    }
    return `${text === null ? "NULL" : quoted(text)}${cast}`;
  }

  /** For LIMIT and OFFSET. */
  count(): string {
    const text = this.#choose.value(["2", "1", "3", "5", "1", "2", "3", "4", "0", "8", "20"]);
    return this.#choose.maybe(0.3) && this.#mayBind ? this.#bind(text, 0) : text;
  }

  /** One that can be compared. It is a key with this probability, if there is any. */
  column(terms: readonly Term[], keys = 0.35): Term {
    const usable = terms.filter(({ type }) => type !== "opaque");
    const preferred = this.#choose.maybe(1 - keys) ? [] : usable.filter(({ isKey }) => isKey);
    return this.#choose.pick(preferred.length > 0 ? preferred : usable) ?? { sql: "(0 + 1)", type: "int" };
  }

  #leaf({ own, outer }: Scope, type: Type): string {
    const terms = (this.#choose.maybe(0.1) ? [...own, ...outer] : own).filter((term) => term.type === type);
    return terms.length === 0 || this.#choose.maybe(0.08) ? this.constant(type) : this.column(terms).sql;
  }

  #calls(type: Type, of: (type: Type) => string): (() => string)[] {
    const choose = this.#choose;
    const small = () => choose.value(["2", "3", "1"]);
    const calls: Partial<Record<Type, (() => string)[]>> = {
      int: [
        () => `(${of("int")} ${choose.pick(["+", "-"])} ${of("int")})`,
        () => `(${of("int")} ${choose.pick(["%", "*", "/"])} ${small()})`,
        () => `${choose.pick(["abs", "twice", "or_one"])}(${of("int")})`,
        () => `${of("int")}::bigint`,
        () => `length(${of(choose.pick(texts))})`,
        () => `(12 / nullif(${of("int")}, 0))`,
        () => `cardinality(${of("ints")})`,
        () => `(${of("ints")})[${small()}]`,
        () => `(${of("jsonb")} ->> 'a')::int`,
        () => `extract(month FROM ${of("date")})::int`,
      ],
      text: [
        () => `${choose.pick(["lower", "upper"])}(${of("text")})`,
        () => `(${of("text")} || ${of("text")})`,
        () => `${of(choose.pick(["int", "mood", "uuid", "date", "num", "ints"]))}::text`,
        () => `${of("text")}::varchar(1)`,
        () => `concat(${of("text")}, ${of("int")})`,
      ],
      num: [() => `(${of("num")} + ${of("int")})`, () => `round(${of("num")} / 3, 2)`],
      float: [() => `(${of("float")} + ${of("int")})`],
      date: [() => `(${of("date")} + ${small()})`],
      ints: [() => `ARRAY[(${of("int")} % 100)::int, ${small()}]`, () => `(${of("ints")} || ${small()})`],
      jsonb: [() => `jsonb_build_object('a', ${of("int")} % 100)`, () => `(${of("jsonb")} -> 'b')`],
    };
    return calls[type] ?? [() => of(type)];
  }

  of(scope: Scope, type: Type, depth = 2): string {
    const choose = this.#choose;
    const of = (other: Type) => this.of(scope, other, depth - 1);
    if (depth <= 0 || !isExact({ type })) {
      return this.#leaf(scope, type);
    }
    return choose.among(
      [14, () => this.#leaf(scope, type)],
      [4, () => (type === "bool" ? this.condition(scope, depth - 1) : choose.pick(this.#calls(type, of))())],
      [1.5, () => `${choose.pick(["coalesce", "nullif", "greatest"])}(${of(type)}, ${of(type)})`],
      [1, () => `CASE WHEN ${this.condition(scope, depth - 1)} THEN ${of(type)} ELSE ${of(type)} END`],
      [this.#queries.hasRoom() ? 1.2 : 0, () => `(${this.#queries.subquery(scope, [type], true)})`],
    );
  }

  /** Mostly a column as it is. */
  term(scope: Scope, keys?: number): Term {
    const column = this.column(scope.own, keys);
    return this.#choose.maybe(0.35) ? { sql: this.of(scope, column.type), type: column.type } : column;
  }

  /** Equal to the key for most values, or of another type or collation. */
  #disguised({ sql, type }: Term): string {
    const disguises: Partial<Record<Type, string[]>> = {
      int: [`${sql} + 1`, `${sql}::bigint`, `${sql}::numeric`, `abs(${sql})`, `${sql}::float8`, `${sql} % 4`],
      text: [
        `${sql} COLLATE ci`,
        `lower(${sql})`,
        `${sql}::varchar(1)`,
        `${sql} COLLATE "C"`,
        `${sql}::name`,
      ],
    };
    return this.#choose.pick([`coalesce(${sql}, ${this.constant(type)})`, ...(disguises[type] ?? [])]);
  }

  /** An equality of a column of each side, mostly of keys. Unless `isStrict`, it may only look like one. */
  link(left: readonly Term[], right: readonly Term[], isStrict = false): string {
    const choose = this.#choose;
    const one = this.column(
      right.filter((term) => left.some((other) => areComparable(term, other))),
      0.8,
    );
    const partners = left.filter((term) => areComparable(term, one));
    const { sql, type } = this.column(partners, 0.8);
    const loose = isStrict ? 0 : 1;
    return choose.among(
      [10, () => `${sql} = ${one.sql}`],
      [6, () => `${one.sql} = ${sql}`],
      [type === "text" && one.type === "text" ? 2 : 0, () => `${sql} = ${one.sql} COLLATE ci`],
      [type === "ci" || type === "icu" ? 0 : 2 * loose, () => `${sql} = ${this.#disguised(one)}`],
      [loose, () => `${sql} ${choose.pick(["IS NOT DISTINCT FROM", "<", "<>", ">="])} ${one.sql}`],
      [
        loose,
        () => `(${sql} = ${one.sql} OR ${this.condition({ own: right, outer: left, relations: [] }, 0)})`,
      ],
      [loose / 2, () => `(${sql} = ${one.sql}) IS ${choose.pick(["NOT FALSE", "TRUE", "NOT TRUE"])}`],
      [loose / 2, () => `(${sql}, 1) = (${one.sql}, 1)`],
    );
  }

  #test(scope: Scope, depth: number): string {
    const choose = this.#choose;
    const column = this.column(scope.own);
    const { sql, type } = column;
    const constant = () => this.constant(type, true);
    const not = () => choose.pick(["", "NOT "]);
    const operator = () => choose.pick(["<>", "<", ">=", "<=", ">", "=", "IS DISTINCT FROM"]);
    const special: Partial<Record<Type, () => string>> = {
      text: () => `${sql} ${choose.pick(["LIKE", "NOT ILIKE"])} 'a%'`,
      int: () => `${sql} = ANY (${this.of(scope, "ints", 0)})`,
      ints: () => `${sql} ${choose.pick(["&&", "@>"])} ${this.constant(type)}`,
      jsonb: () => `${sql} ? 'a'`,
      bool: () => `${sql} IS NOT TRUE`,
    };
    return choose.among(
      [5, () => `${sql} ${operator()} ${constant()}`],
      [2, () => `${sql} = ${constant()}`],
      [2, () => `${sql} IS ${not()}NULL`],
      [2, () => `${sql} ${not()}IN (${choose.several(0.8, 4, constant).join(", ")})`],
      [0.5, () => `${sql} ${not()}BETWEEN SYMMETRIC ${constant()} AND ${constant()}`],
      [3, () => `${sql} ${operator()} ${this.of(scope, type, depth)}`],
      [1, () => `${this.#disguised(column)} ${choose.pick(["=", "<>"])} ${this.constant(type)}`],
      [1, special[type] ?? (() => `${sql} IS NOT NULL`)],
      // It must not restrict the outer query.
      [scope.outer.length > 0 ? 2 : 0, () => this.#test({ ...scope, own: scope.outer, outer: [] }, 0)],
    );
  }

  sublink(scope: Scope): string {
    const choose = this.#choose;
    const [one, other] = [this.column(scope.own, 0.7), this.column(scope.own)];
    const rows = (...types: Type[]) => `(${this.#queries.subquery(scope, types)})`;
    const not = choose.pick(["", "NOT "]);
    return choose.among(
      [4, () => `${not}EXISTS ${rows("int")}`],
      [4, () => `${one.sql} ${not}IN ${rows(one.type)}`],
      [
        2,
        () => `${one.sql} ${choose.pick(["= ANY", "<> ALL", "> ANY", "<= ALL", "= ALL"])} ${rows(one.type)}`,
      ],
      [1, () => `(${one.sql}, ${other.sql}) ${not}IN ${rows(one.type, other.type)}`],
      [one.type === "ints" ? 0 : 0.5, () => `${one.sql} = ANY (ARRAY${rows(one.type)})`],
    );
  }

  condition(scope: Scope, depth = 2): string {
    const choose = this.#choose;
    const inner = () => this.condition(scope, depth - 1);
    const deeper = depth > 0 ? 1 : 0;
    const sql = choose.among(
      [10, () => this.#test(scope, depth - 1)],
      [2 * deeper, () => `${inner()} AND ${inner()}`],
      [2 * deeper, () => `${inner()} OR ${inner()}`],
      [0.6 * deeper, () => `NOT ${inner()}`],
      [this.#queries.hasRoom() ? 5 * deeper : 0, () => this.sublink(scope)],
      [0.1, () => choose.pick(["true", "false", "NULL::bool"])],
    );
    return `(${sql})`;
  }

  direction(): string {
    return this.#choose.pick(["", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"]);
  }

  /** `over`: makes it a window function. It has no outer columns, which would make it the outer query's. */
  aggregate(all: Scope, over = ""): Term {
    const choose = this.#choose;
    const scope = { ...all, outer: [] };
    const of = (type: Type) => this.of(scope, type, choose.maybe(0.3) ? 1 : 0);
    const distinct = () => (choose.maybe(0.25) && over === "" ? "DISTINCT " : "");
    const filter = choose.maybe(0.15) ? ` FILTER (WHERE ${this.condition(scope, 0)})` : "";
    const call = (text: string, type: Type, before = "", after = ""): Term => ({
      sql: `${before}${text}${filter}${over}${after}`,
      type,
    });
    const exact = () => this.column(scope.own.filter(isExact));
    const sorted = (name: string, { sql }: Term, more = "") =>
      `${name}(${distinct()}${sql}${more} ORDER BY ${sql}${this.direction()})`;
    const number = (): Term => {
      const type = choose.pick<Type>(["int", "int", "num", "float"]);
      return { sql: of(type), type };
    };
    const extreme = (): Term => {
      const { sql, type } = exact();
      const has = !["uuid", "bool", "jsonb"].includes(type);
      return has ? call(`${choose.pick(["min", "max"])}(${sql})`, type) : call(`count(${sql})`, "int");
    };
    const sum = (): Term => {
      const { sql, type } = number();
      const isRaw = type === "int" && choose.maybe(0.4);
      return call(
        `sum(${distinct()}${sql})`,
        isRaw ? "opaque" : type,
        "",
        type === "int" && !isRaw ? "::bigint" : "",
      );
    };
    const statistic = () => choose.pick(["avg", "avg", "stddev", "var_pop", "variance", "stddev_pop"]);
    const exactNumber = () => of(choose.pick(["int", "num"]));
    const alone = over === "" ? 1 : 0;
    return choose.among(
      [4, () => call("count(*)", "int")],
      [3, () => call(`count(${distinct()}${this.column(scope.own).sql})`, "int")],
      [alone, () => call(`count(DISTINCT ${this.column(scope.own, 0.7).sql})`, "int")],
      [4, sum],
      [4, extreme],
      [1.5, () => call(`avg(${distinct()}${number().sql})`, "opaque")],
      [1, () => call(`${statistic()}(${distinct()}${exactNumber()})`, "opaque")],
      [1, () => call(`${statistic()}(${exactNumber()})`, "num", "round(", ", 2)")],
      [0.3, () => call(`${choose.pick(["sum", "avg"])}(${of("int")} * interval '1 hour')`, "opaque")],
      [
        1,
        () => call(`${choose.pick(["bool_and", "bool_or", "every"])}(${this.condition(scope, 0)})`, "bool"),
      ],
      [0.7, () => call(`${choose.pick(["bit_and", "bit_or", "bit_xor", "total"])}(${of("int")})`, "int")],
      [0.3, () => call(`regr_count(${of("int")}, ${of("int")})`, "int")],
      [alone, () => call(sorted("string_agg", { sql: of("text"), type: "text" }, ", ','"), "text")],
      [alone, () => call(sorted("array_agg", { sql: `(${of("int")} % 100)::int`, type: "int" }), "ints")],
      [alone / 2, () => call(sorted(choose.pick(["jsonb_agg", "json_agg"]), exact()), "opaque")],
      [alone / 3, () => call(`percentile_disc(0.5) WITHIN GROUP (ORDER BY ${of("int")})`, "int")],
      [
        alone / 3,
        () => call(`${choose.pick(["mode()", "rank(2)"])} WITHIN GROUP (ORDER BY ${of("int")})`, "int"),
      ],
    );
  }

  /** `identity`: an order in which only equal rows tie. Without it, the function treats all tied rows alike. */
  window(scope: Scope, identity: readonly string[] | undefined): Term {
    const choose = this.#choose;
    const parts = choose.maybe(0.75) ? choose.several(0.25, 2, () => this.column(scope.own, 0.6).sql) : [];
    const partition = parts.length > 0 ? `PARTITION BY ${parts.join(", ")} ` : "";
    const order = `ORDER BY ${this.column(scope.own).sql}${this.direction()}`;
    const total = `${partition}${order}, ${identity?.join(", ")}`;
    const frames = [
      "",
      " GROUPS 1 PRECEDING",
      " RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING EXCLUDE GROUP",
    ];
    const shifted = (): Term => {
      const { sql, type } = this.column(scope.own);
      return { sql: `${choose.pick(["lag", "lead", "first_value"])}(${sql}) OVER (${total})`, type };
    };
    const byRow = identity === undefined ? 0 : 1;
    return choose.among<Term>(
      [
        2,
        () => ({ sql: `${choose.pick(["rank", "dense_rank"])}() OVER (${partition}${order})`, type: "int" }),
      ],
      [2, () => this.aggregate(scope, ` OVER (${partition.trim()})`)],
      [2, () => this.aggregate(scope, ` OVER (${partition}${order}${choose.pick(frames)})`)],
      [
        2 * byRow,
        () => ({ sql: `${choose.pick(["row_number()", "ntile(3)"])} OVER (${total})`, type: "int" }),
      ],
      [byRow, shifted],
      [byRow, () => this.aggregate(scope, ` OVER (${total} ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING)`)],
    );
  }
}
