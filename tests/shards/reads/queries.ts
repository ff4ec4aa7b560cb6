/**
 * Random queries with one right answer. Many can almost be pushed down: they join on what looks like the key, group by
 * the key of a nullable side, or preserve a side that isn't sharded.
 */
import type { Choices } from "./choices.ts";
import { Expressions, type Scope, type Subqueries, type Term } from "./expressions.ts";
import { type Column, isExact, type Relation, type Table, type Type } from "./schemas.ts";

/** `isOrdered`: only equal rows tie. */
export type Query = {
  readonly sql: string;
  readonly columns: readonly Column[];
  readonly isOrdered: boolean;
};

export type From = {
  readonly sql: string;
  readonly terms: readonly Term[];
  /** What `*` shows. */
  readonly columns: readonly Column[];
  readonly aliases: readonly string[];
  /** Rows that are equal in these are equal in all. */
  readonly identity: readonly string[];
  /** The columns of a primary key, and one that depends on them. */
  readonly dependent?: readonly [key: string, term: Term];
};

type Wish = {
  readonly types?: readonly Type[];
  /** All its columns must be exact. */
  readonly isExact?: boolean;
  /** The client gets its rows, so its columns need no names. */
  readonly isTop?: boolean;
  readonly isScalar?: boolean;
};

/** The rows that a select list sees. `identity` is missing where nothing short tells them apart. */
type Rows = {
  readonly scope: Scope;
  readonly clauses: string;
  readonly identity: readonly string[] | undefined;
};

const isTable = (relation: Relation): relation is Table => "place" in relation;
const plainOnes = (terms: readonly Term[]): Term[] => terms.filter(({ isPlain }) => isPlain);
const isOnce = (name: string, columns: readonly Column[]): boolean =>
  columns.filter((column) => column.name === name).length === 1;

export class Queries implements Subqueries {
  readonly expressions: Expressions;
  /** What the statement has, for the tally. */
  readonly features = new Set<string>();
  readonly #choose: Choices;
  #tablesLeft: number;
  #aliases = 0;

  constructor(choose: Choices, mayBind: boolean, tables: number) {
    this.#choose = choose;
    this.#tablesLeft = tables;
    this.expressions = new Expressions(choose, this, mayBind);
  }

  hasRoom(): boolean {
    return this.#tablesLeft > 0;
  }

  #with<Item>(feature: string, item: Item): Item {
    this.features.add(feature);
    return item;
  }

  subquery({ own, outer, relations }: Scope, types: readonly Type[], isScalar = false): string {
    const isCorrelated = this.#choose.maybe(0.65);
    this.features.add(isCorrelated ? "a correlated subquery" : "a subquery");
    const visible = isCorrelated ? [...plainOnes(own), ...(this.#choose.maybe(0.3) ? outer : [])] : [];
    return this.query({ own: [], outer: visible, relations }, { types, isScalar }).sql;
  }

  /** `text` gets the alias. */
  named(columns: readonly Column[], text: (alias: string) => string, table?: Table): From {
    const alias = `x${++this.#aliases}`;
    const terms = columns.map(({ name, ...rest }) => ({ ...rest, sql: `${alias}.${name}`, isPlain: true }));
    const identity = [table === undefined ? `(${alias}.*)::text` : `${alias}.id`];
    const from = { sql: text(alias), terms, columns, aliases: [alias], identity };
    return table?.hasPrimaryKey
      ? { ...from, dependent: [`${alias}.${table.key}, ${alias}.id`, this.expressions.column(terms, 0)] }
      : from;
  }

  #relation({ relations }: Scope): From {
    const choose = this.#choose;
    const sharded = relations.filter((each) => !isTable(each) || each.place === "sharded");
    const relation = choose.among(
      [5, () => choose.pick(sharded.filter(({ name }) => !name.startsWith("view")))],
      [4, () => choose.pick(relations)],
      [relations.at(-1)?.name.startsWith("w") ? 8 : 0, () => relations.at(-1) as Relation],
    );
    this.#tablesLeft -= relation.size;
    const table = isTable(relation) ? relation : undefined;
    this.features.add(table ? `a table: ${table.place}` : "a view or CTE");
    return this.named(relation.columns, (alias) => `${relation.name} ${alias}`, table);
  }

  #rowsOfNoTable(scope: Scope): From {
    const [choose, { expressions }] = [this.#choose, this];
    const { type } = expressions.column(
      (scope.relations[0]?.columns ?? []).map((column) => ({ ...column, sql: "" })).filter(isExact),
      0.9,
    );
    const row = () => `(${expressions.constant(type)}, ${expressions.constant("int")})`;
    const lateral = { ...scope, own: scope.outer };
    const two = (first: Type): Column[] => [
      { name: "k", type: first, isKey: true },
      { name: "a", type: "int", isKey: false },
    ];
    const call = (text: string) =>
      this.named(two("int"), (alias) => `${text} WITH ORDINALITY ${alias}(k, a)`);
    this.#tablesLeft -= 0.5;
    this.features.add("VALUES or a function in FROM");
    return choose.among(
      [
        2,
        () => this.named(two(type), (x) => `(VALUES ${choose.several(0.7, 4, row).join(", ")}) ${x}(k, a)`),
      ],
      [1, () => call(`generate_series(0, ${expressions.of(lateral, "int", 0)} % 5)`)],
      [1, () => call(`unnest(${expressions.of(lateral, "ints", 0)})`)],
    );
  }

  /** `left`: what it may refer to. */
  #item(scope: Scope, left: readonly Term[]): From {
    const choose = this.#choose;
    const inner = { ...scope, outer: [...left, ...scope.outer] };
    const derived = (from: Scope, word: string): From => {
      const { sql, columns } = this.query(from, {});
      return this.named(columns, (alias) => `${word}(${sql}) ${alias}`);
    };
    const nested = (): From => {
      const from = this.#join(scope, this.#relation(scope), false);
      return { ...from, sql: `(${from.sql})` };
    };
    const room = this.hasRoom() ? 1 : 0;
    return choose.among(
      [14, () => this.#relation(scope)],
      [3 * room, () => this.#with("a subquery in FROM", derived({ ...scope, outer: [] }, ""))],
      [left.length > 0 ? 2 * room : 0, () => this.#with("LATERAL", derived(inner, "LATERAL "))],
      [1.3, () => this.#rowsOfNoTable(inner)],
      [this.#tablesLeft > 1 ? 1 : 0, nested],
    );
  }

  #join(scope: Scope, left: From, mayBeLateral = true): From {
    const [choose, { expressions }] = [this.#choose, this];
    const kind = choose.pick(["JOIN", "JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]);
    const right = this.#item(scope, mayBeLateral && !/RIGHT|FULL/.test(kind) ? left.terms : []);
    const terms = [...left.terms, ...right.terms];
    const joined = (sql: string, merged: readonly Column[] = []): From => ({
      ...left,
      sql: `${left.sql} ${sql}`,
      terms,
      columns: [
        ...merged,
        ...[...left.columns, ...right.columns].filter(
          ({ name }) => !merged.some((each) => each.name === name),
        ),
      ],
      aliases: [...left.aliases, ...right.aliases],
      identity: [...left.identity, ...right.identity],
    });
    const shared = left.columns.filter(({ name }) => right.columns.some((each) => each.name === name));
    const usable = shared.filter(
      ({ name, type }) =>
        isExact({ type }) &&
        isOnce(name, left.columns) &&
        isOnce(name, right.columns) &&
        right.columns.some((each) => each.name === name && each.type === type),
    );
    const on = (): From => {
      const link = expressions.link(left.terms, right.terms, kind === "FULL JOIN");
      const more = choose.maybe(0.3) ? ` AND ${expressions.condition({ ...scope, own: terms }, 1)}` : "";
      return joined(`${kind} ${right.sql} ON ${link}${more}`);
    };
    const using = (): From => {
      const first = usable.find(({ isKey }) => isKey && !choose.maybe(0.2)) ?? choose.pick(usable);
      const merged = [...new Set([first, ...(choose.maybe(0.15) ? [choose.pick(usable)] : [])])];
      return joined(`${kind} ${right.sql} USING (${merged.map(({ name }) => name).join(", ")})`, merged);
    };
    const natural = () => joined(`NATURAL ${kind} ${right.sql}`, shared);
    this.features.add(kind);
    return choose.among(
      [12, on],
      [usable.length > 0 ? 4 : 0, () => this.#with("USING or NATURAL", using())],
      [usable.length === shared.length ? 1 : 0, () => this.#with("USING or NATURAL", natural())],
      [0.6, () => joined(kind === "LEFT JOIN" ? `${kind} ${right.sql} ON true` : `CROSS JOIN ${right.sql}`)],
    );
  }

  from(scope: Scope): From {
    let from = this.#item(scope, []);
    while (this.#choose.maybe(0.5) && this.hasRoom()) {
      from = this.#join(scope, from);
    }
    return from;
  }

  #source(scope: Scope): { from: From; rows: Rows } {
    const [choose, { expressions }] = [this.#choose, this];
    let from = this.from(scope);
    const conditions: string[] = [];
    if (choose.maybe(0.1) && this.hasRoom()) {
      const next = this.#item(scope, from.terms);
      conditions.push(expressions.link(from.terms, next.terms));
      from = {
        sql: `${from.sql}, ${next.sql}`,
        terms: [...from.terms, ...next.terms],
        columns: [...from.columns, ...next.columns],
        aliases: [...from.aliases, ...next.aliases],
        identity: [...from.identity, ...next.identity],
      };
    }
    const bare = from.columns
      .filter(({ name }) => isOnce(name, from.columns))
      .map(({ name, ...rest }) => ({ ...rest, sql: name }));
    const inner = { ...scope, own: [...from.terms, ...bare] };
    if (scope.outer.length > 0 && !choose.maybe(0.15)) {
      conditions.push(expressions.link(scope.outer, from.terms));
    }
    if (choose.maybe(0.2) && this.hasRoom()) {
      conditions.push(expressions.sublink(inner));
    }
    if (choose.maybe(0.35)) {
      conditions.push(expressions.condition(inner));
    }
    const where = conditions.length > 0 ? ` WHERE ${conditions.join(" AND ")}` : "";
    return { from, rows: { scope: inner, clauses: ` FROM ${from.sql}${where}`, identity: from.identity } };
  }

  #grouped({ scope, clauses }: Rows, from: From, isOneRow: boolean): Rows {
    const [choose, { expressions }] = [this.#choose, this];
    const key = (): Term => {
      const column = expressions.column(scope.own, 0.5);
      const { sql, type } = column;
      return choose.among<Term>(
        [6, () => column],
        [type === "int" ? 1 : 0, () => ({ sql: `(${sql} % ${choose.value(["2", "3"])})`, type })],
        [isExact(column) ? 0.5 : 0, () => ({ sql: `coalesce(${sql}, ${expressions.constant(type)})`, type })],
        [type === "text" ? 0.7 : 0, () => ({ sql: `(${sql} COLLATE ci)`, type: "ci" })],
        [0.3, () => ({ sql: `(${sql} IS NULL)`, type: "bool" })],
      );
    };
    const keys = isOneRow || choose.maybe(0.25) ? [] : choose.several(0.35, 3, key);
    const list = keys.map(({ sql }) => sql).join(", ");
    // Of the equal values of a group, any may be shown.
    const own = keys.map(
      (each): Term => (isExact(each) ? each : { sql: `length(${each.sql})`, type: "int" }),
    );
    let [by, identity]: [string, string[] | undefined] = [list, keys.map(({ sql }) => sql)];
    if (keys.length > 0 && choose.maybe(0.15)) {
      const [first, last] = [keys[0]?.sql, keys.at(-1)?.sql];
      const sets = [`ROLLUP (${list})`, `CUBE (${list})`, `${first}, ROLLUP (${list})`];
      by = choose.pick([...sets, `GROUPING SETS ((${list}), (${last}), ())`]);
      own.push({ sql: `grouping(${list})`, type: "int" });
      identity = this.#with("grouping sets", undefined);
    } else if (keys.length > 0 && from.dependent !== undefined && choose.maybe(0.3)) {
      by = `${list}, ${from.dependent[0]}`;
      own.push(from.dependent[1]);
      identity.push(from.dependent[0]);
    }
    const aggregates = choose.several(0.6, 4, () => expressions.aggregate(scope));
    const after = { ...scope, own: [...aggregates, ...own] };
    const having = choose.maybe(0.25)
      ? this.#with("HAVING", ` HAVING ${expressions.condition(after, 1)}`)
      : "";
    this.features.add(by === "" ? "aggregates of all rows" : "GROUP BY");
    return {
      scope: after,
      clauses: `${clauses}${by === "" ? "" : ` GROUP BY ${by}`}${having}`,
      identity: by === "" ? undefined : identity,
    };
  }

  #whole({ aliases }: From, isTop: boolean): Term {
    const alias = this.#choose.pick(aliases);
    this.features.add("a whole row");
    return this.#choose.pick<Term>([
      { sql: `${alias}::text`, type: "text" },
      { sql: `to_jsonb(${alias})`, type: "opaque" },
      { sql: `(${alias} IS NULL)`, type: "bool" },
      { sql: isTop ? alias : `row_to_json(${alias})`, type: "opaque" },
    ]);
  }

  #outputs({ scope, identity }: Rows, from: From | undefined, wish: Wish): Term[] {
    const [choose, { expressions }] = [this.#choose, this];
    if (wish.types !== undefined) {
      return wish.types.map((type) => {
        const fitting = scope.own.filter((term) => term.type === type);
        return fitting.length === 0 || choose.maybe(0.2)
          ? { sql: expressions.of(scope, type), type }
          : expressions.column(fitting, from === undefined ? 0.2 : 0.7);
      });
    }
    const outputs = choose.several(0.65, 5, () =>
      choose.among<Term>(
        [10, () => expressions.term(scope, 0.45)],
        [this.hasRoom() ? 1 : 0, () => ({ sql: `(${this.subquery(scope, ["int"], true)})`, type: "int" })],
        [from === undefined ? 15 : 1, () => choose.pick(scope.own)],
        [from === undefined ? 0 : 0.5, () => this.#whole(from as From, wish.isTop === true)],
      ),
    );
    if (choose.maybe(0.13)) {
      // An aggregate can't have another one in its FILTER, but a window function can have it anywhere else.
      const own = from === undefined ? scope.own.filter(({ isPlain }) => isPlain) : scope.own;
      outputs.push(this.#with("a window", expressions.window({ ...scope, own }, identity)));
    } else if (choose.maybe(0.04)) {
      const sql = `unnest(${expressions.of(scope, "ints", 0)})`;
      outputs.push(this.#with("a set in the select list", { sql, type: "int" }));
    }
    const kept = wish.isExact ? outputs.filter(isExact) : outputs;
    return kept.length > 0 ? kept : [{ sql: "1", type: "int" }];
  }

  /** `total`: an order in which only equal rows tie. */
  #limited(
    first: readonly string[],
    total: readonly string[] | undefined,
    isScalar = false,
  ): [string, boolean] {
    const [choose, { expressions }] = [this.#choose, this];
    const by = (list: readonly string[]) =>
      ` ORDER BY ${list.map((each) => `${each}${expressions.direction()}`).join(", ")}`;
    const offset = () => (choose.maybe(0.35) ? ` OFFSET ${expressions.count()}` : "");
    const all = [...first, ...(total ?? [])];
    if (isScalar) {
      return [`${by(all)} LIMIT 1`, true];
    }
    const has = total === undefined ? 0 : 1;
    const ties = () => `${by(all.slice(0, 1))} FETCH FIRST ${expressions.count()} ROWS WITH TIES`;
    return choose.among<[string, boolean]>(
      [10, () => ["", false]],
      [3 * has, () => [by(all), true]],
      [4 * has, () => this.#with("LIMIT", [`${by(all)} LIMIT ${expressions.count()}${offset()}`, true])],
      [0.5 * has, () => [`${by(all)}${choose.pick(["", " LIMIT ALL"])} OFFSET ${expressions.count()}`, true]],
      [all.length > 0 ? 0.8 : 0, () => this.#with("WITH TIES", [ties(), false])],
    );
  }

  #select(outer: Scope, wish: Wish): Query {
    const [choose, { expressions }] = [this.#choose, this];
    const { from, rows: single } = this.#source(outer);
    const isGrouped = choose.maybe(wish.isScalar ? 0.6 : 0.33);
    const rows = isGrouped ? this.#grouped(single, from, wish.isScalar === true) : single;
    const hidden = () => (choose.maybe(0.4) ? [`(${expressions.column(rows.scope.own).sql})`] : []);
    if (wish.isTop && wish.types === undefined && !wish.isExact && !isGrouped && choose.maybe(0.12)) {
      const [end, isOrdered] = this.#limited([], from.identity);
      const star = choose.pick(["*", "*", `${choose.pick(from.aliases)}.*`]);
      return { sql: `SELECT ${star}${rows.clauses}${end}`, columns: [], isOrdered };
    }
    const outputs = this.#outputs(rows, isGrouped ? undefined : from, wish);
    const keyAt = outputs.findIndex(({ isKey }) => isKey);
    const columns = outputs.map(({ type, isKey = false }, at) => ({
      name: at === keyAt ? "k" : (["a", "c2"][at] ?? `c${at + 1}`),
      type,
      isKey,
    }));
    const list = outputs
      .map(({ sql }, at) => (wish.isTop && !choose.maybe(0.3) ? sql : `${sql} AS ${columns[at]?.name}`))
      .join(", ");
    const text = (words: string, [end, isOrdered]: [string, boolean]): Query => ({
      sql: `SELECT ${words}${list}${rows.clauses}${end}`,
      columns,
      isOrdered,
    });
    const positions = choose.shuffle(outputs.map((_, at) => String(at + 1)));
    const isAggregated = rows.scope.own.some(({ sql }) => outputs.some((each) => each.sql === sql));
    if (wish.isScalar && isGrouped && isAggregated) {
      return text("", ["", true]);
    }
    const hasSet = list.includes("unnest(");
    const exact = outputs.every(isExact) ? 1 : 0;
    const distinctOn = (): Query => {
      const on = choose.maybe(0.5)
        ? `(${expressions.column(rows.scope.own, 0.6).sql})`
        : (positions[0] ?? "");
      const order = ` ORDER BY ${[on, ...positions].map((each) => each + expressions.direction()).join(", ")}`;
      const limit = choose.maybe(0.3) ? ` LIMIT ${expressions.count()}` : "";
      return text(`DISTINCT ON (${on}) `, [order + limit, true]);
    };
    const byIdentity = wish.isScalar || hasSet || list.includes(" OVER (") ? undefined : rows.identity;
    return choose.among(
      [10 * exact, () => text("", this.#limited(hidden(), positions, wish.isScalar))],
      [
        exact ? 2 : 10,
        () => text("", this.#limited([], byIdentity ?? (exact ? positions : undefined), wish.isScalar)),
      ],
      [
        1.5 * exact,
        () => this.#with("DISTINCT", text("DISTINCT ", this.#limited([], positions, wish.isScalar))),
      ],
      [wish.isScalar || hasSet ? 0 : exact, () => this.#with("DISTINCT ON", distinctOn())],
    );
  }

  #setOperation(scope: Scope, wish: Wish): Query {
    const choose = this.#choose;
    const left = this.query(scope, { ...wish, isExact: true, isScalar: false });
    const types = left.columns.map(({ type }) => type);
    const right = this.query(scope, { types });
    const operators = ["UNION ALL", "UNION ALL", "UNION", "UNION", "INTERSECT", "EXCEPT"];
    const operator = choose.pick([...operators, "INTERSECT ALL", "EXCEPT ALL"]);
    const positions = choose.shuffle(types.map((_, at) => String(at + 1)));
    const [end, isOrdered] = this.#limited([], positions, wish.isScalar);
    this.features.add("a set operation");
    return { sql: `(${left.sql}) ${operator} (${right.sql})${end}`, columns: left.columns, isOrdered };
  }

  #recursion(scope: Scope, name: string): Query {
    const { expressions } = this;
    const [start, step] = [this.#relation(scope), this.#relation(scope)];
    const number = ({ terms }: From) => expressions.column(terms.filter(({ type }) => type === "int")).sql;
    const where = expressions.condition({ ...scope, own: start.terms }, 0);
    const sql = `SELECT ${number(start)}::bigint AS k, 0 AS a FROM ${start.sql} WHERE ${where} UNION ${this.#choose.pick(["", "ALL "])}SELECT ${number(step)}::bigint, r.a + 1 FROM ${name} r JOIN ${step.sql} ON r.k = ${number(step)} WHERE r.a < 2`;
    const columns = ["k", "a"].map((each): Column => ({ name: each, type: "int", isKey: each === "k" }));
    return this.#with("recursion", { sql, columns, isOrdered: false });
  }

  #withQuery(scope: Scope, wish: Wish): Query {
    const choose = this.#choose;
    const isRecursive = choose.maybe(0.2);
    // A CTE hides a table of the same name.
    const name = !isRecursive && choose.maybe(0.15) ? "sh2" : `w${++this.#aliases}`;
    const body = isRecursive ? this.#recursion(scope, name) : this.query({ ...scope, outer: [] }, {});
    const relations = [
      ...scope.relations.filter((each) => each.name !== name),
      { name, columns: body.columns, size: 0.5 },
    ];
    this.#tablesLeft = Math.max(this.#tablesLeft, 1);
    const main = this.#select({ ...scope, relations }, wish);
    const how = choose.pick(["", "", "MATERIALIZED ", "NOT MATERIALIZED "]);
    const sql = `WITH ${isRecursive ? "RECURSIVE " : ""}${name} AS ${how}(${body.sql}) ${main.sql}`;
    return this.#with("WITH", { ...main, sql });
  }

  query(scope: Scope, wish: Wish): Query {
    const room = this.#tablesLeft > 1 ? 1 : 0;
    const exact = (wish.types ?? []).every((type) => isExact({ type })) ? 1 : 0;
    this.#tablesLeft -= 0.1;
    return this.#choose.among(
      [16, () => this.#select(scope, wish)],
      [2 * room * exact, () => this.#setOperation(scope, wish)],
      [2 * room, () => this.#withQuery(scope, wish)],
    );
  }
}
