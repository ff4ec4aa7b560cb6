/** What a client does with a random query: it reads, fetches in parts, copies, or writes and looks at the result. */
import type { Command, Kind, Request, Style, Value } from "../lib/random-requests.ts";
import type { Choices } from "./choices.ts";
import type { Scope, Term } from "./expressions.ts";
import { type From, Queries } from "./queries.ts";
import { type Column, isExact, type Relation, type Table, writable } from "./schemas.ts";

export type Schema = { readonly tables: readonly Table[]; readonly views: readonly Relation[] };

/** All its requests are sent, also after an error. */
export type Trial = {
  readonly what: string;
  readonly requests: readonly Request[];
  readonly features: readonly string[];
};

const styles: readonly Style[] = [
  "simple",
  "simple",
  "simple",
  "unnamed",
  "unnamed",
  "described",
  "named",
  "cached",
  "flushed",
  "portal",
];

const commandOf = (kind: Kind, sql: string, ordered = false): Command => ({ kind, sql, values: [], ordered });
const plainly = (...commands: Command[]): Request => ({ style: "simple", binary: false, commands });
const control = (sql: string): Request => plainly(commandOf("control", sql));

/** Keeps the parameters that the text uses. */
function bound(command: Command, all: readonly Value[]): Command {
  const used = [...new Set(command.sql.match(/\$\d+/g))];
  const sql = command.sql.replaceAll(/\$\d+/g, (name) => `$${used.indexOf(name) + 1}`);
  return { ...command, sql, values: used.map((name) => all[Number(name.slice(1)) - 1] as Value) };
}

export function randomView(choose: Choices, tables: readonly Table[], name: string): [Relation, string] {
  const { sql, columns } = new Queries(choose, false, 2).query({ own: [], outer: [], relations: tables }, {});
  const options = choose.pick(["", "", " WITH (security_barrier)", " WITH (security_invoker)"]);
  return [{ name, columns, size: 2 }, `CREATE VIEW ${name}${options} AS ${sql}`];
}

class Maker {
  readonly #choose: Choices;
  readonly #tables: readonly Table[];
  readonly #scope: Scope;
  readonly #style: Style;
  readonly #queries: Queries;

  constructor(choose: Choices, { tables, views }: Schema) {
    this.#choose = choose;
    this.#tables = tables;
    this.#scope = { own: [], outer: [], relations: [...tables, ...views] };
    this.#style = choose.pick(styles);
    this.#queries = new Queries(choose, this.#style !== "simple", choose.pick([2, 2, 3, 3, 4, 5]));
  }

  #request(kind: Kind, sql: string, ordered = false): Request {
    const command = bound(commandOf(kind, sql, ordered), this.#queries.expressions.values);
    // A record in binary has the ids of its columns' types.
    const binary = this.#choose.maybe(0.3) && !this.#queries.features.has("a whole row");
    return { style: this.#style, binary, commands: [command] };
  }

  #read(): Request[] {
    const { sql, isOrdered } = this.#queries.query(this.#scope, { isTop: true });
    const request = this.#request("read", sql, isOrdered);
    const begin = this.#choose.pick(["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"]);
    return this.#choose.maybe(0.05) ? [control(begin), request, control("COMMIT")] : [request];
  }

  #cursor(): Request[] {
    const choose = this.#choose;
    const { sql, columns } = this.#queries.query(this.#scope, { isExact: true });
    const sorted = `SELECT * FROM (${sql}) q ORDER BY ${columns.map((_, at) => at + 1).join(", ")}`;
    const scroll = choose.pick(["", "NO SCROLL ", "SCROLL "]);
    const backwards = scroll === "SCROLL " ? ["FETCH BACKWARD 2", "FETCH LAST", "FETCH ABSOLUTE 2"] : [];
    const moves = choose.several(0.7, 4, () =>
      choose.pick(["FETCH 2", "FETCH NEXT", "MOVE 1", ...backwards]),
    );
    const fetches = [...moves, "FETCH ALL"].map((move) => plainly(commandOf("read", `${move} FROM c`, true)));
    const between = choose.maybe(0.3) ? [plainly(commandOf("read", "SELECT count(*) FROM sh1"))] : [];
    const declare = this.#request("read", `DECLARE c ${scroll}CURSOR FOR ${sorted}`);
    return [control("BEGIN"), declare, ...fetches.toSpliced(1, 0, ...between), control("ROLLBACK")];
  }

  #copy(): Request[] {
    const queries = new Queries(this.#choose, false, 3);
    const { sql, isOrdered } = queries.query(this.#scope, { isTop: true });
    const options = this.#choose.pick(["", " (FORMAT csv, HEADER)"]);
    return [plainly(commandOf("read", `COPY (${sql}) TO STDOUT${options}`, isOrdered))];
  }

  /** Mistakes, errors that any plan meets, and answers that don't depend on which rows are taken. */
  #odd(): Request[] {
    const choose = this.#choose;
    const from = this.#queries.from(this.#scope);
    const number = this.#queries.expressions.column(from.terms.filter(({ type }) => type === "int")).sql;
    const factor = () => choose.value(["2", "3"]);
    const sql = choose.pick([
      () => `SELECT count(*) FROM (SELECT FROM ${from.sql} LIMIT ${factor()} OFFSET ${factor()}) q`,
      () => `SELECT ${number} * ${factor()} FROM ${from.sql} GROUP BY ${number} * ${factor()}`,
      () => `SELECT ${number}, count(*) FROM ${from.sql} GROUP BY ${choose.value(["1", "2", "3"])}`,
      () => `SELECT generate_series(1, ${number} % 4), count(*) FROM ${from.sql} GROUP BY 1`,
      () => `SELECT FROM ${from.sql}`,
      () => `SELECT nothing FROM ${from.sql}`,
      () => `SELECT (SELECT ${number} FROM ${from.sql})`,
      () => `SELECT sum(12 / ${number}) FROM ${from.sql}`,
      () => `SELECT sum(12 / ${number}) FILTER (WHERE ${number} <> 0) FROM ${from.sql}`,
      () => `SELECT CASE WHEN ${number} <> 0 THEN 12 / ${number} END FROM ${from.sql}`,
      () => `SELECT ${number} % 2, 12 / count(*) FROM ${from.sql} GROUP BY 1 HAVING count(*) > 1`,
      () => `SELECT (SELECT max(${number}) FROM ref1 LIMIT 1) FROM ${from.sql}`,
      () => `SELECT count(DISTINCT now()), count(DISTINCT (SELECT random())) FROM ${from.sql}`,
      () => `WITH r AS (SELECT random() AS r) SELECT count(DISTINCT r.r) FROM r, ${from.sql}`,
    ])();
    return [this.#request("read", sql)];
  }

  /** A key is equal to a column that ignores case. Other rows that equal this column may be on other shards. */
  #overCollation(): Request[] {
    const has = (name: string, type: string) => (table: Table) =>
      table.columns.some((column) => column.name === name && column.type === type);
    const byText = this.#tables.filter((table) => table.place === "sharded" && has(table.key, "text")(table));
    const [first, second] = [this.#choose.pick(byText), this.#choose.pick(byText)];
    const middle = this.#choose.pick(this.#tables.filter(has("ci", "ci")));
    if (first === undefined || middle === undefined) {
      return this.#read();
    }
    const from = `${first.name} x JOIN ${middle.name} y ON x.k = y.ci`;
    const sql = this.#choose.pick([
      `SELECT x.id, z.id FROM ${from} JOIN ${second.name} z ON y.ci = z.k`,
      `SELECT count(*) FROM ${from} GROUP BY y.ci`,
      `SELECT x.id FROM ${from} WHERE EXISTS (SELECT FROM ${second.name} z WHERE z.k = y.ci AND z.k <> x.k)`,
    ]);
    return [this.#request("read", sql)];
  }

  /** The documented limits. These must be refused, or right. */
  #doubtful(): Request[] {
    const sql = this.#choose.pick([
      "SELECT x.id, y.id FROM sh1 x JOIN sh2 y ON x.a = y.id ORDER BY 1, 2 LIMIT 3 FOR UPDATE",
      "SELECT count(*) FROM sh1 TABLESAMPLE BERNOULLI (100)",
      "SELECT count(DISTINCT (tableoid, ctid, k)) FROM sh1",
    ]);
    return [control("BEGIN"), this.#request("doubtful", sql), control("ROLLBACK")];
  }

  /** A value that the column can take. */
  #fitting({ name, type }: Column, sql: string, table: Table): string {
    const fitted: Partial<Record<Column["type"], string>> = {
      int: name === "id" ? `abs(${sql}) % 50 + 3` : `${sql} % 100`,
      text: `left(${sql}, 5)`,
    };
    const isKept = name === table.key && sql === "q.k" && this.#choose.maybe(0.7);
    return isKept ? sql : (fitted[type] ?? sql);
  }

  #insert(table: Table, target: From): string {
    const columns = writable(table).filter(
      (column) => column.isKey || column.name === "id" || (isExact(column) && this.#choose.maybe(0.2)),
    );
    const source = this.#queries.query(this.#scope, { types: columns.map(({ type }) => type) });
    const names = source.columns.map(({ name }) => `q.${name}`);
    const values = columns.map((column, at) => this.#fitting(column, names[at] as string, table));
    const needed = names.filter((_, at) => [table.key, "id"].includes(columns[at]?.name ?? ""));
    const where = needed.map((name) => `${name} IS NOT NULL`).join(" AND ");
    const list = columns.map(({ name }) => name).join(", ");
    return `INSERT INTO ${target.sql} (${list}) SELECT ${values.join(", ")} FROM (${source.sql}) q WHERE ${where}`;
  }

  /** It has at most one row for each value of `k`, so a target's row has at most one partner. */
  #uniqueSource({ type }: Term): string {
    const { sql, columns } = this.#queries.query(this.#scope, { types: [type, "int"] });
    const [key, other] = columns.map(({ name }) => name);
    return `(SELECT ${key} AS k, max(${other}) % 100 AS n FROM (${sql}) q GROUP BY 1) src`;
  }

  #change(table: Table, target: From): string {
    const [choose, queries] = [this.#choose, this.#queries];
    const { expressions } = queries;
    const scope = { ...this.#scope, own: target.terms };
    const column = table.key === "a" ? "t" : "a";
    const set = () =>
      column === "a" ? `a = ${expressions.of(scope, "int")} % 100` : `t = ${expressions.of(scope, "text")}`;
    const fromSource = column === "a" ? "a = src.n" : "t = src.n::text";
    const joined = (word: string): string => {
      const from = queries.from(this.#scope);
      const both = { ...scope, own: [...target.terms, ...from.terms] };
      const more = choose.maybe(0.4) ? ` AND ${expressions.condition(both)}` : "";
      return `${word} ${from.sql} WHERE ${expressions.link(target.terms, from.terms)}${more}`;
    };
    const within = (): string => {
      const { sql, type } = expressions.column(target.terms, 0.6);
      return `WHERE ${sql} ${choose.pick(["IN", "NOT IN"])} (${queries.subquery(scope, [type])})`;
    };
    const on = expressions.column(target.terms.filter(isExact), 0.7);
    const merge = (): string => {
      const key = target.terms.find(({ sql }) => sql.endsWith(`.${table.key}`)) as Term;
      const value = key.type === "text" ? "left(src.k, 5)" : "src.k";
      const actions = [
        "WHEN MATCHED AND src.n > 3 THEN DELETE",
        `WHEN MATCHED THEN UPDATE SET ${fromSource}`,
        ...(on.type === key.type && choose.maybe(0.6)
          ? [`WHEN NOT MATCHED AND src.k IS NOT NULL THEN INSERT (${table.key}, id) VALUES (${value}, 77)`]
          : []),
        ...(choose.maybe(0.3) ? ["WHEN NOT MATCHED BY SOURCE THEN DELETE"] : []),
      ];
      return `MERGE INTO ${target.sql} USING ${this.#uniqueSource(on)} ON ${on.sql} = src.k ${actions.join(" ")}`;
    };
    return choose.among(
      [2, () => `DELETE FROM ${target.sql} ${joined("USING")}`],
      [2, () => `DELETE FROM ${target.sql} ${within()}`],
      [1, () => `DELETE FROM ${target.sql} WHERE ${expressions.condition(scope)}`],
      [2, () => `UPDATE ${target.sql} SET ${set()} ${joined("FROM")}`],
      [1, () => `UPDATE ${target.sql} SET ${set()} ${within()}`],
      [
        2,
        () => `UPDATE ${target.sql} SET ${fromSource} FROM ${this.#uniqueSource(on)} WHERE ${on.sql} = src.k`,
      ],
      [2, merge],
    );
  }

  #write(isInsert: boolean): Request[] {
    const choose = this.#choose;
    const table = choose.pick([...this.#tables.slice(0, 3), ...this.#tables]);
    const target = this.#queries.named(table.columns, (alias) => `${table.name} AS ${alias}`, table);
    const [alias = ""] = target.aliases;
    const sql = isInsert ? this.#insert(table, target) : this.#change(table, target);
    const returning = choose.maybe(0.3) ? ` RETURNING ${alias}.id, ${alias}.k, ${alias}.a` : "";
    // Its query must not see what it has written.
    const around = (write: string) =>
      `WITH done AS (${write}) SELECT d.*, (SELECT sum(a) FROM ${table.name}) FROM done d LEFT JOIN sh2 o ON o.a = d.a`;
    const text = returning !== "" && choose.maybe(0.5) ? around(sql + returning) : sql + returning;
    // The join shows the copies of a reference table on the shards of sh1's rows.
    const contents = `SELECT * FROM ${table.name}${table.place === "reference" ? ", (SELECT k FROM sh1) q" : ""}`;
    this.#queries.features.add(`a target: ${table.place}`);
    return [
      control("BEGIN"),
      this.#request("write", text),
      plainly(commandOf("read", contents)),
      control("ROLLBACK"),
    ];
  }

  trial(): Trial {
    const [what, requests] = this.#choose.among<[string, Request[]]>(
      [84, () => ["SELECT", this.#read()]],
      [4, () => ["SELECT", this.#odd()]],
      [1, () => ["SELECT", this.#overCollation()]],
      [2, () => ["cursor", this.#cursor()]],
      [2, () => ["COPY", this.#copy()]],
      [3, () => ["INSERT", this.#write(true)]],
      [5, () => ["UPDATE, DELETE or MERGE", this.#write(false)]],
      [0.2, () => ["at a limit", this.#doubtful()]],
    );
    return { what, requests, features: [...this.#queries.features] };
  }
}

export const randomTrial = (choose: Choices, schema: Schema): Trial => new Maker(choose, schema).trial();
