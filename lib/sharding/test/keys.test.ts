// needs: postgres
/** Keys hash as they do in PostgreSQL, in every form in which it writes them. */
import { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import {
  evenRanges,
  hashSql,
  type KeyType,
  type Parameter,
  planStatement,
  quickRoute,
  route,
  Spans,
  shardOf,
} from "../src/index.ts";
import { hashesOfArrayText, hashesOfParameter } from "../src/key-values.ts";
import { mapOf, parse } from "./lib/map-text.ts";

const asText = (typeOid: number, text: string): Parameter => ({
  typeOid,
  binary: false,
  bytes: Buffer.from(text),
});
const [scalar, list] = [
  { list: false, cast: false },
  { list: true, cast: false },
];

/** Whether quickRoute finds exactly this hash. */
function isQuickly(hash: number, type: KeyType, form: Spans["forms"][number], key: Buffer): boolean {
  const ranges = [0, hash, hash + 1].map((low, at) => ({ low, shard: `s${at}` }));
  const values = new Spans();
  values.set(0, form, 1, key.length + 1);
  const plan = { at: undefined, keys: [{ group: { name: "g", type, ranges }, index: 0 }] };
  return quickRoute(plan, Buffer.concat([Buffer.from("-"), key, Buffer.from("1'")]), values) === "s1";
}

t.test("the hashes of a real server", async (test) => {
  const server = await startPostgres();
  test.teardown(() => server.stop());
  await server.sql("create database keys encoding 'UTF8' locale 'C' template template0");
  const client = new pg.Client({
    host: server.socket,
    port: server.port,
    user: "postgres",
    database: "keys",
  });
  await client.connect();
  client.on("error", () => undefined);
  const random = new Random(1);
  const some = (make: (at: number) => string): string[] => Array.from({ length: 300 }, (_, at) => make(at));
  const hex = (digits: number): string =>
    Array.from({ length: digits }, () => random.below(16).toString(16)).join("");
  const integers = (bits: number): string[] => [
    ...[0n, -1n, 2n ** BigInt(bits - 1) - 1n, -(2n ** BigInt(bits - 1))].map(String),
    ...some(() => String(BigInt.asIntN(random.whole(2, bits), BigInt(`0x${hex(16)}`)))),
  ];
  const letters = [..."ab ,{}\"\\'\n\tüß日\u{1f600}\ufeff\u00a0"];
  const texts = [
    "NULL",
    "null ",
    ...some((at) => Array.from({ length: at % 40 }, () => random.pick(letters)).join("")),
  ];
  const samples: readonly (readonly [string, KeyType, string[]])[] = [
    ["int2", "integer", integers(16)],
    ["int4", "integer", integers(32)],
    ["int8", "integer", integers(64)],
    ["text", "text", texts],
    ["varchar", "text", texts],
    ["uuid", "uuid", some(() => hex(32))],
  ];
  for (const [name, type, keys] of samples) {
    const send = name === "uuid" ? "uuid_send" : `${name}send`;
    const { rows } = await client.query(
      `select ${hashSql(type, "key")}::float8 as hash, key::text as text, ${send}(key) as binary,
        array[key, null]::text as texts, array_send(array[null, key, key]) as binaries,
        pg_typeof(key)::oid::int as oid, pg_typeof(array[key])::oid::int as oids
      from unnest($1::${name}[]) as key`,
      [keys],
    );
    const found = rows.map((row) => [
      hashesOfParameter(type, scalar, asText(row.oid, row.text)),
      hashesOfParameter(type, scalar, { typeOid: row.oid, binary: true, bytes: row.binary }),
      hashesOfParameter(type, { list: false, cast: true }, { ...asText(1043, row.text), binary: true }),
      hashesOfParameter(type, list, asText(row.oids, row.texts)),
      hashesOfParameter(type, list, { typeOid: row.oids, binary: true, bytes: row.binaries }),
    ]);
    test.strictSame(
      found,
      rows.map(({ hash }) => [[hash], [hash], [hash], [hash], [hash, hash]]),
      name,
    );
    const inPlace = rows.map((row) => [
      isQuickly(row.hash, type, "text", Buffer.from(row.text)),
      isQuickly(row.hash, type, "binary", row.binary),
      isQuickly(row.hash, type, "quoted", Buffer.from(`'${row.text.replaceAll("'", "''")}'`)),
    ]);
    test.notOk(inPlace.flat().includes(false), `${name}, read where it lies`);
  }
});

t.test("what isn't certain is unknown", async (test) => {
  const [numeric, bpchar] = [1700, 1042];
  test.equal(hashesOfParameter("integer", scalar, asText(numeric, "5")), undefined);
  test.equal(hashesOfParameter("text", scalar, asText(bpchar, "a ")), undefined);
  test.equal(
    hashesOfParameter("text", scalar, { typeOid: bpchar, binary: false, bytes: null }),
    undefined,
    "a NULL gives its type to a list",
  );
  test.equal(hashesOfParameter("integer", scalar, asText(0, "5")), undefined);
  for (const text of ["0x10", "1_000", "", "9223372036854775808"]) {
    test.equal(hashesOfParameter("integer", scalar, asText(20, text)), undefined, text);
  }
  for (const text of ["{{a},{b}}", "[0:0]={a}", "{a b}", "{a\\,b}", "{a", "{a}b}"]) {
    test.equal(hashesOfArrayText("text", text), undefined, text);
  }
  const cutShort = Buffer.from(
    "00000001 00000000 00000017 00000001 00000001 00000004 0000".replaceAll(" ", ""),
    "hex",
  );
  test.equal(hashesOfParameter("integer", list, { typeOid: 1007, binary: true, bytes: cutShort }), undefined);
});

t.test("a range has its first hash, and not the next one's", async (test) => {
  const group = { name: "g", type: "integer", ranges: evenRanges(["s1", "s2", "s3", "s4"]) } as const;
  const hashes = [0, 2 ** 30 - 1, 2 ** 30, 2 ** 31, 3 * 2 ** 30 - 1, 2 ** 32 - 1];
  test.same(
    hashes.map((hash) => shardOf(group, hash)),
    ["s1", "s1", "s2", "s3", "s3", "s4"],
  );
});

t.test("parameters choose between a plan and the next one", async (test) => {
  const map = mapOf("group g integer s1 s2\nsharded a g k: k integer!");
  const where = (text: string, ...parameters: Parameter[]) =>
    route(planStatement(parse(text), { map, searchPath: ["public"] }), parameters);
  const keys = [1, 2, 3, 4, 5, 6, 7, 8].map((key) => asText(23, String(key)));
  const on = (at: string) =>
    keys.find((key) => JSON.stringify(where("SELECT FROM a WHERE k = $1", key)).includes(at)) as Parameter;
  const [first, second, odd] = [on("s1"), on("s2"), asText(1700, "1")];
  const insert = "INSERT INTO a VALUES ($1), ($2)";
  test.same(where(insert, second, second), { kind: "place", at: "s2" });
  test.same(where(insert, second, first), { kind: "rows", shards: ["s2", "s1"] });
  test.match(where(insert, first, odd), { refusal: { id: "key_unknown" } });
  test.same(where("INSERT INTO a VALUES ($1), (DEFAULT)", first), {
    kind: "rows",
    shards: ["s1", { draw: true }],
  });
  test.same(where("DELETE FROM a WHERE k = $1", odd), { kind: "each", shards: ["s1", "s2"] });
  test.match(
    where("SELECT FROM a WHERE k = $1"),
    { kind: "gather", shards: ["s1", "s2"] },
    "a parameter is missing",
  );
  test.same(where("SELECT FROM a WHERE k = $1", { ...first, bytes: null }), { kind: "any" });
});
