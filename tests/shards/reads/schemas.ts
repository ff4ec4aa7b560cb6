/** Random tables and their rows. There are few values of each type, so that joins find rows and groups have several. */
import { virtual } from "@quorate/lab/version.ts";
import type { Choices } from "./choices.ts";

/** What can be compared with each other. `opaque` is only shown: records, JSON, and numbers of any scale. */
export type Type = keyof typeof constants | "opaque";

/** `isKey`: it is a table's key, or looks like one. */
export type Column = { readonly name: string; readonly type: Type; readonly isKey: boolean };

/** `size`: how many tables it reads. */
export type Relation = { readonly name: string; readonly columns: readonly Column[]; readonly size: number };

export type Table = Relation & {
  readonly place: "sharded" | "reference" | "home" | "away";
  readonly key: string;
  /** It is on the key and `id`. */
  readonly hasPrimaryKey: boolean;
  readonly definition: string;
  /** The call that says where its rows are. */
  readonly placement: string | undefined;
};

/** Sums of these floats are exact in any order. */
export const constants = {
  int: ["1", "2", "3", "4", "5", "0", "7", "-1"],
  text: ["a", "b", "A", "ab", "B", "", "é", "it's"],
  uuid: [1, 2, 3, 4, 5, 6].map((digit) => `${digit}0000000-0000-0000-0000-00000000000${digit}`),
  num: ["1.00", "2.00", "2.50", "-0.75", "3.00", "100.10"],
  float: ["1", "2", "0.5", "-2.25", "3", "1024"],
  bool: ["true", "false"],
  date: ["2024-02-29", "2024-03-01", "1999-12-31", "2030-01-01"],
  mood: ["sad", "fine", "glad"],
  ints: ["{1,2}", "{}", "{3}", "{2,NULL,5}", "{1,1,4}"],
  jsonb: ['{"a": 1}', '{"a": 2, "b": [1]}', "[1, 2]", "null", '"a"'],
  icu: ["a", "b", "A", "B", "é", "f"],
  ci: ["a", "A", "b", "B", "ab", "AB"],
} as const;

export const sqlTypes: Readonly<Record<Type, string>> = {
  int: "int",
  text: "text",
  uuid: "uuid",
  num: "numeric",
  float: "float8",
  bool: "bool",
  date: "date",
  mood: "mood",
  ints: "int[]",
  jsonb: "jsonb",
  icu: "text",
  ci: "text",
  opaque: "text",
};

/** Equal values look the same. Otherwise DISTINCT, LIMIT and the like could show either of two. */
export const isExact = ({ type }: { readonly type: Type }): boolean => type !== "ci" && type !== "opaque";

export const quoted = (text: string): string => `'${text.replaceAll("'", "''")}'`;

type Declared = readonly [name: string, type: Type, declaration: string];

const optional: readonly Declared[] = [
  ["b", "int", "bigint"],
  ["s", "int", "smallint"],
  ["d", "int", "small"],
  ['"Odd ""one"', "int", "int"],
  ["v", "text", "varchar(5)"],
  ["u", "uuid", "uuid"],
  ["n", "num", "numeric(12,2)"],
  ["f", "float", "float8"],
  ["r", "float", "real"],
  ["o", "bool", "bool"],
  ["day", "date", "date"],
  ["e", "mood", "mood"],
  ["arr", "ints", "int[]"],
  ["j", "jsonb", "jsonb"],
  ["icu", "icu", 'text COLLATE "und-x-icu"'],
  ["ci", "ci", "text COLLATE ci"],
];

const keys: readonly Declared[] = [
  ["k", "int", "int"],
  ["k", "int", "int"],
  ["k", "int", "bigint"],
  ["k", "int", "smallint"],
  ["k", "text", "text"],
  ["k", "text", "varchar(5)"],
  ["k", "uuid", "uuid"],
];

/** For all schemas of a run. */
export const common = `CREATE TYPE mood AS ENUM ('sad', 'fine', 'glad');
CREATE DOMAIN small AS int CHECK (VALUE > -1000);
CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE FUNCTION twice(bigint) RETURNS bigint LANGUAGE sql IMMUTABLE RETURN $1 * 2;
CREATE FUNCTION or_one(bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS 'BEGIN RETURN coalesce($1, 1); END';
CREATE AGGREGATE total(bigint) (sfunc = int8pl, stype = bigint, initcond = '7')`;

function randomTable(choose: Choices, name: string, place: Table["place"], k: Declared): Table {
  const declared = choose.shuffle<Declared>([
    k,
    ["id", "int", "int"],
    ["a", "int", "int"],
    ["t", "text", "text"],
    ...optional.filter(([, type]) => choose.maybe(type === "ci" ? 0.5 : 0.3)),
  ]);
  // Then a join on k only looks like one on the key.
  const key = place === "sharded" && choose.maybe(0.12) ? "a" : "k";
  const hasPrimaryKey = choose.maybe(0.3);
  const isPartitioned = place === "sharded" && choose.maybe(0.25);
  const [hasDropped, hasGenerated] = [choose.maybe(0.3), choose.maybe(0.15)];
  const parts = [
    ...(hasDropped ? ["gone int"] : []),
    ...declared.map(
      ([column, , type]) => `${column} ${type}${column === key && place === "sharded" ? " NOT NULL" : ""}`,
    ),
    ...(hasGenerated ? [`g int GENERATED ALWAYS AS (id % 3) ${choose.pick(["STORED", virtual])}`] : []),
    ...(hasPrimaryKey ? [`PRIMARY KEY (${key}, id)`] : []),
  ];
  const definition = [
    `CREATE TABLE ${name} (${parts.join(", ")})${isPartitioned ? " PARTITION BY RANGE (id)" : ""}`,
    ...(hasDropped ? [`ALTER TABLE ${name} DROP gone`] : []),
    ...(isPartitioned
      ? [
          `CREATE TABLE ${name}_low PARTITION OF ${name} FOR VALUES FROM (0) TO (5)`,
          `CREATE TABLE ${name}_rest PARTITION OF ${name} DEFAULT`,
        ]
      : []),
    ...(choose.maybe(0.1)
      ? [
          `ALTER TABLE ${name} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
          `CREATE POLICY hide ON ${name} USING (id IS DISTINCT FROM 2 OR current_setting('app.all', true) = 'on')`,
        ]
      : []),
  ].join("; ");
  const columns = [...declared, ...(hasGenerated ? [["g", "int"] as const] : [])].map(([column, type]) => ({
    name: column,
    type,
    isKey: column === key || column === "k",
  }));
  const placements: Partial<Record<Table["place"], string>> = {
    sharded: `quorate.shard_table('${name}', '${key}')`,
    reference: `quorate.reference_table('${name}')`,
  };
  return { name, columns, size: 1, place, key, hasPrimaryKey, definition, placement: placements[place] };
}

/** Most have one type of key. The schema `away` is placed on another shard than home. */
export function randomTables(choose: Choices): Table[] {
  const usual = choose.pick(keys);
  const table = (name: string, place: Table["place"], other: number): Table =>
    randomTable(choose, name, place, choose.maybe(other) ? choose.pick(keys) : usual);
  return [
    table("sh1", "sharded", 0),
    table("sh2", "sharded", 0),
    table("sh3", "sharded", 0.3),
    table("sh4", "sharded", 1),
    table("ref1", "reference", 0),
    table("ref2", "reference", 0.5),
    table("one", "home", 0.2),
    table("away.far", "away", 0.2),
  ];
}

export const writable = ({ columns }: Table): Column[] => columns.filter(({ name }) => name !== "g");

/** An INSERT, or nothing. Rows with the same `id` are the same in all columns. */
export function randomRows(choose: Choices, table: Table): string {
  const count = choose.pick([8, 0, 1, 3, 6, 8, 9, 10, 10, 11, 12, 12, 13, 14, 15, 16, 18, 20]);
  const nulls = choose.pick([0.15, 0, 0.15, 0.5]);
  const spread = choose.pick([8, 8, 8, 5, 2]);
  const rows = Array.from({ length: count }, (_, at) => {
    const values = writable(table).map(({ name, type }) => {
      const isNeeded = name === table.key && (table.place === "sharded" || table.hasPrimaryKey);
      if (name === "id" || type === "opaque") {
        return String(at + 1);
      }
      return !isNeeded && choose.maybe(nulls)
        ? "NULL"
        : quoted(choose.pick(constants[type].slice(0, spread)));
    });
    return Array<string>(!table.hasPrimaryKey && choose.maybe(0.1) ? 2 : 1).fill(`(${values.join(", ")})`);
  }).flat();
  const names = writable(table).map(({ name }) => name);
  return count === 0 ? "" : `INSERT INTO ${table.name} (${names.join(", ")}) VALUES ${rows.join(", ")}`;
}
