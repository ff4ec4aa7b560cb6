// needs: postgres
/** The rows of INSERT, dealt out, compared with a real server that has all rows. */
import { since18 } from "@quorate/lab/version.ts";
import t from "tap";
import {
  type Deal,
  dealRows,
  inOrderOfValues,
  mapFromJson,
  type Parameter,
  planStatement,
  prepareInsert,
  route,
} from "../src/index.ts";
import { evenRanges } from "../src/map.ts";
import { isOn, shards, startSchemas, statementOf } from "./lib/schemas.ts";

const sequence = { default: "volatile", sequence: "public.ids" };
const tables = {
  plain: { type: "integer", sql: "k integer", key: {} },
  serial: { type: "integer", sql: "k integer DEFAULT nextval('ids')", key: sequence },
  always: {
    type: "integer",
    sql: "k bigint GENERATED ALWAYS AS IDENTITY",
    key: { ...sequence, identity: "always" },
  },
  values: {
    type: "text",
    sql: "k text DEFAULT 'it''s \\'",
    key: { default: "fixed", expression: "'it''s \\'::text" },
  },
  unknown: { type: "integer", sql: "k integer DEFAULT 1", key: { default: "fixed" } },
} as const;

const map = mapFromJson(
  {
    version: 1,
    schemaVersion: 1,
    home: "s1",
    shards: shards.map((name) => ({ name, identifier: "1" })),
    groups: ["integer", "text"].map((type) => ({ name: type, type, ranges: evenRanges(shards) })),
    relations: Object.entries(tables).map(([name, { type, key }]) => ({
      schema: "public",
      name,
      kind: "sharded",
      group: type,
      key: "k",
      columns: [{ name: "a" }, { name: "k", type, ...key }, { name: "b" }],
    })),
  },
  () => undefined,
);
const setting = { map, searchPath: ["public"] };

const ask = await startSchemas(t);
await ask("whole", "CREATE SEQUENCE public.ids");
for (const schema of ["whole", ...shards]) {
  for (const [name, { type, sql }] of Object.entries(tables)) {
    const key = `${sql} PRIMARY KEY CHECK (${isOn(schema, type, "k")})`;
    await ask(schema, `CREATE TABLE "${name}" (a text, ${key}, b numeric[])`);
  }
}

const parametersOf = (
  values: readonly string[] | undefined,
  types: readonly number[],
): Parameter[] | undefined =>
  values?.map((value, at) => ({ typeOid: types[at] ?? 0, binary: false, bytes: Buffer.from(value) }));

async function dealt(text: string, parameters: readonly Parameter[] | undefined): Promise<Deal | string> {
  const statement = statementOf(text);
  const plan = planStatement(statement.node, setting);
  const where = route(plan.kind === "one" ? plan.otherwise : plan, parameters ?? []);
  const insert = prepareInsert(statement, setting);
  if (where.kind !== "rows" || insert.kind === "refused") {
    return insert.kind === "refused" ? insert.refusal.id : where.kind;
  }
  const drawn = insert.draw === undefined ? [] : (await ask("s1", insert.draw.sql)).rows.flat();
  return dealRows(insert, where.shards, drawn, parameters);
}

const restart = "SELECT setval('ids', 1, false), setval('whole.always_k_seq', 1, false)";
const empty = Object.keys(tables)
  .map((name) => `DELETE FROM "${name}" RETURNING *`)
  .join(";");

/** The statement, its parameters, and the error that it must get. */
const cases: [string, (string[] | undefined)?, string?][] = [
  ["INSERT INTO plain VALUES ('a', 1), ('b', 2), ('c', 3), ('d', 4), ('e', 5) RETURNING *"],
  [
    "insert into plain(k,a)values(1,'€😀),('),(2,E'\\'),('\n'\\''),(3,$a$)$$,$1$a$),(4,'\x01')returning(a) -- $1",
  ],
  [
    "INSERT INTO plain /* ( /* ' */ */ AS values (k, b) ((VALUES (1, ARRAY[1, 2]) -- ),\n, (2, '{}'), (3, NULL))) RETURNING values.b",
  ],
  [
    `INSERT INTO U&"pl!0061in" UESCAPE '!' (k, a) VALUES (1, U&'\\0029'), (2, '\\'), (3, '''') RETURNING a AS "$1", k AS a$1`,
  ],
  [
    "INSERT INTO plain (b, k) VALUES ($1, $2), ($1, $4), ($3, $5) RETURNING k + $2, b, $6::date",
    ["{1.50}", "1", "{2}", "2", "3", "2020-1-1"],
  ],
  // Alone, the second row can't infer the type of $2.
  [
    "INSERT INTO plain (k, a) VALUES ($1, $2::date), (2, $2 + 1), (3, $2 - 1), (4, $2) RETURNING a",
    ["1", "2020-1-1"],
  ],
  [
    "WITH w AS (SELECT $3::text AS into) INSERT INTO plain VALUES ((TABLE w), $2), ('x', $1), ((TABLE w), 3) RETURNING *",
    ["1", "2", "w"],
  ],
  ...since18<[string, string[]]>([
    "INSERT INTO plain VALUES ('a', 1), ('b', 2), ('c', 3) ON CONFLICT (k) DO UPDATE SET a = $1 RETURNING WITH (OLD AS o) o.a, k",
    ["x"],
  ]),
  ["INSERT INTO plain VALUES ('a', 1), ('b', 2), ('c', 3), ('d', 1) ON CONFLICT DO NOTHING RETURNING a"],
  [
    "INSERT INTO plain VALUES ('a', 1), ('b', 2), ('d', 1) ON CONFLICT (k) DO UPDATE SET a = 'x'",
    undefined,
    "21000",
  ],
  ["INSERT INTO plain VALUES ('a', 1), ('b', 2, NULL), ('c', 3)", undefined, "42601"],
  ["INSERT INTO plain VALUES ('a', 1), ('b', DEFAULT), ('c', 3)", undefined, "23502"],
  ["INSERT INTO plain DEFAULT VALUES", undefined, "23502"],
  ["INSERT INTO serial (a) VALUES ('a'), ('b'), ('c'), ('d') RETURNING *"],
  ["INSERT INTO serial VALUES ($1), ($2), ($1), ('d') RETURNING *", ["a", "b"]],
  [
    "INSERT INTO serial (b, k, a) VALUES (ARRAY[1, 2], DEFAULT, 'a'), (NULL, 50, 'b'), (DEFAULT, (DEFAULT), 'c') RETURNING *",
  ],
  ["INSERT INTO serial (b[1], b[2]) VALUES (1, 2), (3, 4) RETURNING *"],
  ["INSERT INTO serial AS s DEFAULT VALUES RETURNING s.k"],
  ["INSERT INTO always (a) VALUES ('a'), ('b'), ('c') RETURNING *", []],
  ["INSERT INTO always DEFAULT VALUES RETURNING k"],
  ["INSERT INTO always (k) OVERRIDING SYSTEM VALUE VALUES (DEFAULT), (70), (DEFAULT) RETURNING k"],
  ["INSERT INTO always (k) VALUES (DEFAULT), (70), (DEFAULT)", undefined, "428C9"],
  ["INSERT INTO values (k) VALUES ('é'), (DEFAULT), ('c') RETURNING k"],
  ["INSERT INTO values VALUES ($1) RETURNING *", ["a"]],
];

for (const [text, values, error] of cases) {
  t.test(JSON.stringify(text), async (test) => {
    await ask("whole", restart);
    const wanted = await ask("whole", text, { parameters: parametersOf(values, []) });
    test.equal(wanted.error, error);
    await ask("whole", restart);
    const deal = (await dealt(text, parametersOf(values, wanted.types))) as Deal;
    const answers = await Promise.all(
      deal.pieces.map((piece) => ask(piece.shard, piece.text, { parameters: values && piece.parameters })),
    );
    const left = await Promise.all(shards.map(async (shard) => (await ask(shard, empty)).rows));
    test.equal(answers.find((answer) => answer.error !== undefined)?.error, error);
    if (error === undefined) {
      test.same(
        inOrderOfValues(
          deal,
          answers.map(({ rows }) => rows),
        ),
        wanted.rows,
      );
      test.equal(
        answers.reduce((sum, { count }) => sum + count, 0),
        wanted.count,
      );
      test.same(left.flat().sort(), (await ask("whole", empty)).rows.sort());
      test.ok(deal.pieces.length > 1 || wanted.count < 3, "several shards got rows");
    }
  });
}

t.test("a piece has only its own parameters, and its text repeats", async (test) => {
  const text = "INSERT INTO serial (a) VALUES ($1), ($2), ($3), ($4), ($5), ($6) RETURNING k";
  const { pieces } = (await dealt(text, parametersOf([..."abcdef"], Array(6).fill(25)))) as Deal;
  for (const { text: own, rows, parameters } of pieces) {
    const values = Array.from({ length: rows }, (_, row) => `($${2 * row + 1}, $${2 * row + 2})`).join(", ");
    test.equal(own.replace(/ +/g, " "), `INSERT INTO serial (a, "k") VALUES ${values} RETURNING k`);
    test.equal(parameters.length, 2 * rows);
  }
});

t.test("refusals", async (test) => {
  test.equal(await dealt("INSERT INTO unknown (a) VALUES ('a')", undefined), "key_unknown");
  test.equal(await dealt("EXPLAIN ANALYZE INSERT INTO plain (k) VALUES (1), (2)", undefined), "unsupported");
});
