// needs: postgres
/** COPY, split and joined, compared with a real server that has all rows. QUORATE_STATEMENTS chooses how many times. */

import { Random } from "@quorate/lab/random.ts";
import { major } from "@quorate/lab/version.ts";
import t from "tap";
import { longestRowBytes } from "../src/copy/held.ts";
import {
  type CopyFiller,
  CopyJoiner,
  copyFiller,
  hashesSql,
  planStatement,
  RowSplitter,
  type Split,
} from "../src/index.ts";
import { mapOf } from "./lib/map-text.ts";
import { isOn, shards, startSchemas, statementOf } from "./lib/schemas.ts";

const rounds = Number(process.env["QUORATE_STATEMENTS"] ?? 500);
const types = ["integer", "text", "uuid"] as const;
const map = mapOf(
  types
    .map((type) => `group ${type} ${type} ${shards.join(" ")}\nsharded by_${type} ${type} k: a, k ${type}, b`)
    .join("\n"),
);
const ask = await startSchemas(t);
for (const schema of ["whole", ...shards]) {
  for (const type of types) {
    await ask(
      schema,
      `CREATE TABLE by_${type} (a text, k ${type} NOT NULL CHECK (${isOn(schema, type, "k")}), b text)`,
    );
  }
}

function splitterOf(text: string, encoding = "UTF8"): RowSplitter {
  const statement = statementOf(text);
  const plan = planStatement(statement.node, { map, searchPath: ["public"] });
  return new RowSplitter(statement, plan as typeof plan & { kind: "lines" }, reported(encoding));
}

/** Each format with the options that only COPY FROM takes. */
const reported = (encoding: string) =>
  new Map([
    ["client_encoding", encoding],
    ["server_version", `${major}.0`],
  ]);

const formats = [
  [""],
  ["", "ON_ERROR ignore"],
  ["HEADER, DELIMITER '|', NULL 'a'"],
  ["HEADER 0, FORMAT text, NULL ''"],
  ["FORMAT csv"],
  ["FORMAT csv", "FORCE_NOT_NULL (k)"],
  ["FORMAT csv, NULL 'a'", "FORCE_NULL *"],
  ["FORMAT csv, HEADER true, DELIMITER '|', QUOTE ''''"],
  ["FORMAT csv, ESCAPE '\\'"],
  ["FORMAT csv, QUOTE '|', ESCAPE ','"],
  ["FORMAT binary"],
  ["FORMAT binary"],
];
const signs = [..."a1é€.,|'\"\\\\\t\n\r N", "\\.", "\\x41", "\\303\\251", "\\xg", "\r\n", "\\.\n", "\xff"];

const withOptions = (text: string, options: readonly string[]): string =>
  options.some(Boolean) ? `${text} (${options.filter(Boolean).join(", ")})` : text;

/** What the server writes for random rows, perhaps with other line ends, and perhaps damaged. */
async function randomData(random: Random, type: string, columns: string, format: string): Promise<Buffer> {
  const text = (): string =>
    `$$${Array.from({ length: random.below(4) }, () => random.pick(signs)).join("")}$$`;
  const key = (): string =>
    type === "text"
      ? text()
      : type === "uuid"
        ? `md5('${random.below(99)}')::uuid`
        : `${random.whole(-50, 50)}`;
  const rows = Array.from(
    { length: random.whole(1, 5) },
    () => `(${text()}, ${key()}, ${random.chance(0.2) ? "NULL" : text()})`,
  );
  const query = `COPY (SELECT ${columns} FROM (VALUES ${rows}) v (a, k, b)) TO STDOUT`;
  const { copied } = await ask("whole", withOptions(query, [format]));
  const end = Buffer.from(random.pick(["\n", "\n", "\r\n", "\r"]));
  let data = Buffer.concat(
    format.includes("binary") ? copied : copied.flatMap((line) => [line.subarray(0, -1), end]),
  );
  while (random.chance(0.4)) {
    const at = random.chance(0.3) ? Math.max(0, data.length - random.below(3)) : random.below(data.length);
    const added = Buffer.from(random.chance(0.3) ? "" : random.pick(signs));
    data = Buffer.concat([data.subarray(0, at), added, data.subarray(at + random.below(3))]);
  }
  return data;
}

type Outcome = string[] | "error" | "in doubt";

async function copied(
  schema: string,
  text: string,
  table: string,
  data: readonly Uint8Array[],
): Promise<Outcome> {
  const { rows, error } = await ask(schema, `${text}; DELETE FROM ${table} RETURNING *`, { data });
  return error === undefined ? rows.map((row) => JSON.stringify(row)).sort() : "error";
}

async function copiedToShards(random: Random, text: string, table: string, data: Buffer): Promise<Outcome> {
  const splitter = splitterOf(text);
  const splits: Split[] = [];
  const take = async (split: Split): Promise<void> => {
    splits.push(split);
    if (split.doubts !== undefined) {
      const { rows } = await ask("whole", hashesSql(splitter.group.type, "UTF8", [], split.doubts));
      splits.push(
        splitter.resolve(new Map(split.doubts.map((doubt, at) => [doubt, Number(rows[at]?.[0] ?? 0)]))),
      );
    }
  };
  const longest = random.pick([1, 4, 200]);
  for (let at = 0, length = 0; at < data.length; at += length) {
    length = random.whole(0, longest);
    await take(splitter.push(data.subarray(at, at + length)));
  }
  await take(splitter.end());
  const last = splits.at(-1);
  if (last?.error !== undefined) {
    // PostgreSQL 17 also takes a marker at the end of a row.
    const isStricter =
      major < 18 && /not alone/.test(last.error.message) && /[^\n]\\\.[\r\n]|\\\n\\\./.test(data.toString());
    return isStricter ? "in doubt" : "error";
  }
  const outcomes = await Promise.all(
    shards.map((shard) =>
      copied(
        shard,
        text,
        table,
        splits.flatMap((split) => split.data.get(shard) ?? []),
      ),
    ),
  );
  return outcomes.includes("error") ? "error" : outcomes.flat().sort();
}

t.test("COPY FROM loads the rows that one server loads, or both fail", async (test) => {
  const counts = { loaded: 0, error: 0, "in doubt": 0 };
  const different: unknown[] = [];
  for (let seed = 1; seed <= rounds && different.length < 3; seed++) {
    const random = Random.stream(seed, "copy");
    const [type, options] = [random.pick(types), random.pick(formats)];
    const columns = random.pick(["a, k, b", "k, a", "b, a, k", "k"]);
    const text = withOptions(`COPY by_${type} (${columns}) FROM STDIN`, options);
    const data = await randomData(random, type, columns, options[0] ?? "");
    const wanted = await copied("whole", text, `by_${type}`, [data]);
    const found = await copiedToShards(random, text, `by_${type}`, data);
    counts[typeof found === "string" ? found : "loaded"]++;
    if (found !== "in doubt" && JSON.stringify(found) !== JSON.stringify(wanted)) {
      different.push({ seed, text, data: JSON.stringify(data.toString("latin1")), wanted, found });
    }
  }
  test.comment(JSON.stringify(counts));
  test.same(different, []);
  test.ok(counts.loaded > rounds / 2 && counts.error > rounds / 10 && counts["in doubt"] < rounds / 20);
  const all = Buffer.from("1\n2\n3\n4\n5\n6\n");
  test.equal(
    await copied("s1", "COPY by_integer (k) FROM STDIN", "by_integer", [all]),
    "error",
    "control: not split",
  );
});

t.test("an end marker in CSV ends the data for all shards, or for none", async (test) => {
  const [text, data] = ["COPY by_text (k) FROM STDIN (FORMAT csv)", Buffer.from("a\n\\.\nb\nc\nd\ne\nf\n")];
  const found = await copiedToShards(Random.stream(1, "copy"), text, "by_text", data);
  test.same(found, await copied("whole", text, "by_text", [data]));
  test.equal(found.length, major < 18 ? 1 : 7);
});

t.test("only a key in doubt is asked about, and a row has a bound", async (test) => {
  const doubtsOf = (text: string, data: string, encoding?: string): number => {
    const splitter = splitterOf(text, encoding);
    splitter.push(Buffer.from(data, "latin1"));
    return splitter.end().doubts?.length ?? 0;
  };
  test.equal(doubtsOf("COPY by_integer (k) FROM STDIN", "0x1F\n1_000\n\\t5\n0x1F\n"), 3);
  test.equal(doubtsOf("COPY by_integer (k) FROM STDIN", " +31 \nnone\n"), 0, "control");
  test.equal(doubtsOf("COPY by_text (k) FROM STDIN (ENCODING 'Latin-1')", "\xe9\n"), 1);
  test.equal(doubtsOf("COPY by_text (k) FROM STDIN", "\xe9\n", "WIN1252"), 1);
  test.equal(doubtsOf("COPY by_text (k, a) FROM STDIN", "e\t\xe9\n", "WIN1252"), 0, "control");
  const splitter = splitterOf("COPY by_text FROM STDIN (FORMAT binary)");
  const start = Buffer.from("PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0\0\x03\x7f\0\0\0", "latin1");
  test.equal(splitter.push(start).error, undefined);
  test.equal(splitter.push(new Uint8Array(longestRowBytes)).error?.code, "54000", "a row without an end");
});

t.test("an option may be a star or a list", async (test) => {
  const data = Buffer.from("a*1\nb*2\nc*3\nd*4\n");
  for (const options of ["DELIMITER *", "DELIMITER ('*'), HEADER (off)"]) {
    const text = `COPY by_integer (a, k) FROM STDIN (${options})`;
    const wanted = await copied("whole", text, "by_integer", [data]);
    test.equal(wanted.length, 4);
    test.same(await copiedToShards(Random.stream(1, "copy"), text, "by_integer", data), wanted, options);
  }
});

t.test("a drawn value isn't read as NULL", async (test) => {
  await ask("whole", "CREATE TABLE filled (id int, a text)");
  for (const options of ["NULL '7'", "FORMAT csv, NULL '-7'", "NULL 7", "NULL '07'"]) {
    const statement = statementOf(`COPY filled (a) FROM STDIN (${options})`);
    const filler = copyFiller(
      statement,
      { columns: [{ name: "id", type: "integer", sequence: "s" }], marked: [] },
      reported("UTF8"),
    ) as CopyFiller;
    const rows = filler.rowsOf([Buffer.from("a\nb\n")], true) as Uint8Array[];
    const data = filler.dataOf(rows, [[Buffer.from("7"), Buffer.from("-7")]]) as Uint8Array;
    await ask("whole", filler.text, { data: [data] });
    test.same((await ask("whole", "DELETE FROM filled RETURNING id")).rows.flat(), ["7", "-7"], options);
  }
});

t.test("COPY TO of all shards is COPY TO of their rows in that order", async (test) => {
  for (const keys of [0, 1, 2, 20]) {
    for (const schema of shards) {
      const rows = `SELECT 'a', k, NULL FROM generate_series(1, ${keys}) k WHERE ${isOn(schema, "integer", "k")}`;
      await ask(schema, `DELETE FROM by_integer; INSERT INTO by_integer ${rows}`);
    }
    for (const options of [
      "",
      "(HEADER)",
      "CSV",
      "CSV HEADER",
      "BINARY",
      "(HEADER (false))",
      "(FORMAT (binary))",
    ]) {
      const text = `COPY by_integer TO STDOUT ${options}`;
      const joiner = new CopyJoiner(statementOf(text));
      const messages = [];
      for (const shard of shards) {
        messages.push(...(await ask(shard, text)).copied.map((body) => joiner.row(body)));
        joiner.nextShard();
      }
      const union = shards.map((shard) => `TABLE ${shard}.by_integer`).join(" UNION ALL ");
      test.same(
        Buffer.concat([...messages, joiner.end()].filter((body) => body !== undefined)),
        Buffer.concat((await ask("whole", `COPY (${union}) TO STDOUT ${options}`)).copied),
        `${keys} rows ${options}`,
      );
    }
  }
});
