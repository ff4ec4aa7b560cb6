/** Random statements over tables with the integer columns k, x and y. Many nearly name their keys. */
import type { Random } from "@quorate/lab/random.ts";

export const values = [1, 2, 3, 4, 5];

/** Every range has the columns k and x. */
type Ranges = readonly string[];

export class RandomSql {
  readonly #random: Random;
  /** The value of `$1`, and of most literals. */
  readonly focus: number;
  #aliases = 0;
  #queries: string[] = [];

  constructor(random: Random) {
    this.#random = random;
    this.focus = random.pick(values);
  }

  statement(): string {
    return this.#random.chance(0.7) ? this.#query(2, []) : this.#write();
  }

  /** Each choice with its weight. */
  #oneOf(...choices: readonly (readonly [number, () => string])[]): string {
    let left = this.#random.between(
      0,
      choices.reduce((sum, [weight]) => sum + weight, 0),
    );
    for (const [weight, make] of choices) {
      left -= weight;
      if (left < 0) {
        return make();
      }
    }
    return "";
  }

  #constant(): string {
    return this.#oneOf(
      [12, () => `${this.focus}`],
      [3, () => "$1"],
      [1, () => `${this.#random.pick(values)}`],
    );
  }

  #column(ranges: Ranges): string {
    const name = this.#random.chance(0.85) ? "k" : "x";
    return this.#random.chance(0.04) ? name : `${this.#random.pick(ranges)}.${name}`;
  }

  #atom(depth: number, own: Ranges, outer: Ranges): string {
    const all = [...own, ...outer];
    const [near, any] = [() => this.#column(own), () => this.#column(all)];
    const atom = (): string => this.#atom(depth - 1, own, outer);
    const deep = depth > 0 ? 1 : 0;
    return this.#oneOf(
      [8, () => `${near()} = ${this.#constant()}`],
      [8, () => `${near()} = ${any()}`],
      [2, () => `${any()} = ${this.#constant()}`],
      [1, () => `${near()} IN (${this.#constant()}, ${this.#oneOf([1, any], [2, () => this.#constant()])})`],
      [1, () => `(${near()}, ${any()}) = (${this.#constant()}, ${any()})`],
      [1, () => `${near()} ${this.#random.pick(["IS NULL", "IS NOT NULL", "< 3", "<> 2", "NOT IN (1)"])}`],
      [2 * deep, () => `(${atom()} OR ${atom()})`],
      [deep, () => `NOT (${atom()})`],
      [deep, () => `${this.#random.pick(["", "NOT "])}EXISTS (${this.#query(depth - 1, all)})`],
      [
        deep,
        () =>
          `(${near()}, ${any()}) ${this.#random.pick(["IN", "IN", "NOT IN", "<> ANY"])} (${this.#query(depth - 1, all)})`,
      ],
    );
  }

  #condition(depth: number, own: Ranges, outer: Ranges): string {
    return Array.from({ length: this.#random.whole(1, 2) }, () => this.#atom(depth, own, outer)).join(
      " AND ",
    );
  }

  #range(depth: number, before: Ranges, outer: Ranges): { text: string; ranges: Ranges } {
    // Some names hide an outer one.
    const alias =
      outer.length > 0 && this.#random.chance(0.05) ? this.#random.pick(outer) : `t${this.#aliases++}`;
    const deep = depth > 0 ? 1 : 0;
    const source = this.#oneOf(
      [8, () => this.#random.pick(["a", "a", "a", "b", "b", "b", "c", "d", "r", "r", "v", "s"])],
      [this.#queries.length > 0 ? 6 : 0, () => this.#random.pick(this.#queries)],
      [3 * deep, () => `(${this.#query(depth - 1, outer)})`],
      [before.length > 0 ? deep : 0, () => `LATERAL (${this.#query(depth - 1, [...before, ...outer])})`],
      [
        0.3,
        () => `(SELECT column1 AS k, 1 AS x FROM (VALUES (${this.#constant()}), (${this.#constant()})) v)`,
      ],
    );
    return { text: `${source} ${alias}${this.#random.chance(0.03) ? " (x, k)" : ""}`, ranges: [alias] };
  }

  #item(joins: number, depth: number, before: Ranges, outer: Ranges): { text: string; ranges: Ranges } {
    if (joins === 0) {
      return this.#range(depth, before, outer);
    }
    const inLeft = this.#random.below(joins);
    const left = this.#item(inLeft, depth, before, outer);
    const right = this.#item(joins - 1 - inLeft, depth, [...before, ...left.ranges], outer);
    const ranges = [...left.ranges, ...right.ranges];
    const kind = this.#random.pick(["", "", "LEFT ", "LEFT ", "RIGHT ", "FULL "]);
    const keys = (): string => `${this.#random.pick(left.ranges)}.k = ${this.#random.pick(right.ranges)}.k`;
    const how = this.#oneOf(
      [3, () => `ON ${keys()}`],
      [3, () => `ON ${keys()} AND ${this.#atom(depth - 1, ranges, outer)}`],
      [1, () => `ON ${this.#condition(depth - 1, ranges, outer)}`],
      [1.5, () => "USING (k)"],
    );
    return { text: `(${left.text} ${kind}JOIN ${right.text} ${how})`, ranges };
  }

  #scalar(depth: number, outer: Ranges): string {
    return `(SELECT count(*)::int FROM (${this.#query(depth - 1, outer)}) counted)`;
  }

  #select(depth: number, outer: Ranges): string {
    const { text, ranges } = this.#item(
      this.#random.pick([0, 0, 0, 1, 1, 2].slice(0, 4 + depth)),
      depth,
      [],
      outer,
    );
    const isTop = depth === 2;
    const where = this.#random.chance(isTop ? 0.95 : 0.6)
      ? ` WHERE ${this.#condition(depth, ranges, outer)}`
      : "";
    const [k, x, from] = [this.#column(ranges), this.#column(ranges), `FROM ${text}${where}`];
    return this.#oneOf(
      [8, () => `SELECT ${k} AS k, ${x} AS x ${from}`],
      [depth, () => `SELECT ${k} AS k, ${this.#scalar(depth, [...ranges, ...outer])} AS x ${from}`],
      [outer.length > 0 ? 0.5 : 0, () => `SELECT ${this.#column(outer)} AS k, count(*)::int AS x ${from}`],
      [
        1,
        () =>
          `SELECT ${k} AS k, count(*)::int AS x ${from} GROUP BY ${this.#random.pick([k, "1", `ROLLUP (${k})`])}`,
      ],
      [
        1,
        () =>
          `SELECT ${k} AS k, (count(*) OVER (${this.#random.pick(["", `PARTITION BY ${k}`, `PARTITION BY ${x}`])}))::int AS x ${from}`,
      ],
      [
        1,
        () =>
          `SELECT DISTINCT ${this.#random.pick(["", "ON (2) "])}${k} AS k, ${x} AS x ${from} ORDER BY 2, 1`,
      ],
      [
        1,
        () =>
          `SELECT ${k} AS k, ${x} AS x ${from} ORDER BY 2, 1 ${this.#random.pick(["LIMIT 3", "OFFSET 2"])}`,
      ],
    );
  }

  #with(depth: number, outer: Ranges): string {
    const name = `q${this.#aliases++}`;
    const first = this.#query(depth - 1, outer);
    const step = `SELECT n.k, n.x FROM ${name} JOIN a n ON n.${this.#random.pick(["k", "x"])} = ${name}.x`;
    const head = this.#random.chance(0.3)
      ? `WITH RECURSIVE ${name} AS ((${first}) UNION ${step})`
      : `WITH ${name} AS (${first})`;
    this.#queries.push(name);
    const body = this.#select(depth, outer);
    this.#queries.pop();
    return `${head} ${body}`;
  }

  /** With the columns k and x. */
  #query(depth: number, outer: Ranges): string {
    const operation = (): string => this.#random.pick(["UNION", "UNION ALL", "EXCEPT", "INTERSECT"]);
    const cut = (): string => (this.#random.chance(0.3) ? " ORDER BY 2, 1 LIMIT 3" : "");
    return this.#oneOf(
      [10, () => this.#select(depth, outer)],
      [
        1,
        () =>
          `(${this.#select(Math.min(depth, 1), outer)}) ${operation()} (${this.#select(0, outer)})${cut()}`,
      ],
      [Math.max(0, depth), () => this.#with(depth, outer)],
    );
  }

  #merge(table: string): string {
    const { text, ranges } = this.#range(1, [], []);
    const action = (when: string, ...what: string[]): string =>
      this.#random.chance(0.5) ? ` WHEN ${when} THEN ${this.#random.pick(what)}` : "";
    const insert = `INSERT (k, x) VALUES (${this.#column(ranges)}, ${this.#constant()})`;
    return (
      `MERGE INTO ${table} w USING ${text} ON ${this.#condition(0, ["w", ...ranges], [])} WHEN MATCHED THEN DELETE` +
      `${action("NOT MATCHED", insert)}${action("NOT MATCHED BY SOURCE", "UPDATE SET y = 9")}`
    );
  }

  #write(): string {
    const table = this.#random.pick(["a", "a", "a", "b", "c", "d", "r", "s"]);
    const other = this.#random.chance(0.5) ? this.#item(this.#random.below(2), 1, [], []) : undefined;
    const where = (): string => ` WHERE ${this.#condition(1, ["w", ...(other?.ranges ?? [])], [])}`;
    const returning = (): string =>
      ` RETURNING w.k, ${this.#random.chance(0.3) ? this.#scalar(1, ["w"]) : "w.x"} AS x`;
    const value = (): string =>
      this.#oneOf(
        [2, () => this.#constant()],
        [2, () => this.#column(["w"])],
        [1, () => this.#scalar(1, ["w"])],
      );
    const change = (): string =>
      this.#oneOf(
        [
          1,
          () =>
            `UPDATE ${table} w SET ${this.#random.pick(["k", "x", "y"])} = ${value()}${other ? ` FROM ${other.text}` : ""}`,
        ],
        [1, () => `DELETE FROM ${table} w${other ? ` USING ${other.text}` : ""}`],
      ) +
      where() +
      returning();
    return this.#oneOf(
      [6, change],
      [1, () => `WITH done AS (${change()}) SELECT * FROM done WHERE k = ${this.#constant()}`],
      [2, () => `INSERT INTO ${table} AS w (k, x) ${this.#query(1, [])}${returning()}`],
      [2, () => this.#merge(table)],
    );
  }
}
