// needs: postgres
/**
 * Random statements run where the planner sends them, and on all rows. The answers, and the rows afterwards, must be the
 * same. Each shard is a schema of one real server. QUORATE_STATEMENTS and QUORATE_SEED choose how many, and which.
 */
import { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { describePlan, hashSql, planStatement, type Route, route } from "../src/index.ts";
import { mapOf, parse } from "./lib/map-text.ts";
import { RandomSql, values } from "./lib/random-sql.ts";

const statements = Number(process.env["QUORATE_STATEMENTS"] ?? 2_000);
const firstSeed = Number(process.env["QUORATE_SEED"] ?? 1);
const shards = ["s1", "s2", "s3", "s4"];
const tables = ["a", "b", "c", "d", "r", "s"];
const columns = "k integer, x integer, y integer";
const map = mapOf(`
group one integer s1 s2 s3 s4
group two integer s2 s4 s1
sharded a one k: ${columns}
sharded b one k: ${columns}
sharded c one x: ${columns}
sharded d two k: ${columns}
reference r: ${columns}
single s s1: ${columns}
view v: k, x: SELECT b.k, count(*)::integer FROM public.b GROUP BY b.k`);

const server = await startPostgres({ jit: "off" });
t.teardown(() => server.stop());
const client = new pg.Client({ host: server.socket, port: server.port, user: "postgres" });
await client.connect();
client.on("error", () => undefined);

/** Which rows of the table the shard has. */
function isOn(shard: string, table: string): string {
  const relation = map.schemas.get("public")?.relations.get(table);
  if (shard === "whole" || relation?.kind !== "sharded") {
    return String(shard === "whole" || relation?.kind !== "single" || relation.place === shard);
  }
  const { ranges } = relation.group;
  const own = ranges.flatMap(({ low, shard: name }, at) =>
    name === shard ? [`${low} AND ${(ranges[at + 1]?.low ?? 2 ** 32) - 1}`] : [],
  );
  return own.map((range) => `${hashSql("integer", relation.key)} BETWEEN ${range}`).join(" OR ") || "false";
}

async function fill(random: Random): Promise<void> {
  for (const schema of ["whole", ...shards]) {
    const lines = tables.flatMap((table) => {
      const key = { a: "k", b: "k", c: "x", d: "k" }[table];
      const value = (column: string) => (column !== key && random.chance(0.1) ? "NULL" : random.pick(values));
      const rows = Array.from({ length: 8 }, () => `(${["k", "x", "y"].map(value)})`);
      return [
        `CREATE TABLE ${table} (${columns}, CONSTRAINT placed CHECK (${isOn(schema, table)}), CHECK (${key ?? 1} IS NOT NULL))`,
        `INSERT INTO ${table} ${schema === "whole" ? `VALUES ${rows}` : `SELECT * FROM whole.${table} WHERE ${isOn(schema, table)}`}`,
      ];
    });
    await client.query(`
      DROP SCHEMA IF EXISTS ${schema} CASCADE; CREATE SCHEMA ${schema}; SET search_path = ${schema}; ${lines.join(";")};
      CREATE VIEW v (k, x) AS SELECT k, count(*)::integer FROM b GROUP BY k`);
  }
}

type Answer = { readonly rows: string[]; readonly count: number } | { readonly error: string };

/** The first shard answers for the copies of a reference table. */
async function answerOf(
  text: string,
  focus: number,
  schemas: readonly string[],
  copies = false,
): Promise<Answer> {
  const answer = { rows: [] as string[], count: 0 };
  try {
    for (const [at, schema] of schemas.entries()) {
      await client.query(`SET LOCAL search_path = ${schema}`);
      const { rows, rowCount } = await client.query({
        text: text.replaceAll("$1", `(${focus})`),
        rowMode: "array",
      });
      if (!copies || at === 0) {
        answer.rows.push(...rows.map(String));
        answer.count += rowCount ?? 0;
      }
    }
    return { ...answer, rows: answer.rows.sort() };
  } catch (error) {
    return { error: String(error) };
  }
}

const misplaced = shards
  .flatMap((shard) =>
    tables.map((table) => {
      const [has, should] = [
        `TABLE ${shard}.${table}`,
        `SELECT * FROM whole.${table} WHERE ${isOn(shard, table)}`,
      ];
      return `(${has} EXCEPT ALL ${should}) UNION ALL (${should} EXCEPT ALL ${has})`;
    }),
  )
  .join(" UNION ALL ");

function schemasOf(where: Route, random: Random): readonly string[] {
  switch (where.kind) {
    case "place":
      return [where.at];
    case "each":
      return where.shards;
    case "everywhere":
      return shards;
    default:
      return [random.pick(shards)];
  }
}

/** A shard sends a row whose key has changed to its new shard, so only all shards together have the right rows. */
async function isSameAfterMove(
  text: string,
  focus: number,
  schemas: readonly string[],
  wanted: Answer,
): Promise<boolean> {
  const [, table] = /^UPDATE (\w+)/.exec(text) ?? [];
  await client.query("ROLLBACK TO routed");
  await client.query(shards.map((shard) => `ALTER TABLE ${shard}.${table} DROP CONSTRAINT placed`).join(";"));
  const found = await answerOf(text, focus, schemas);
  const all = shards.map((shard) => `TABLE ${shard}.${table}`).join(" UNION ALL ");
  const differing = `((${all}) EXCEPT ALL TABLE whole.${table}) UNION ALL (TABLE whole.${table} EXCEPT ALL (${all}))`;
  return JSON.stringify(found) === JSON.stringify(wanted) && (await client.query(differing)).rowCount === 0;
}

/** "invalid": PostgreSQL refuses it on all rows, too. */
async function compare(
  text: string,
  focus: number,
  where: Route,
  random: Random,
): Promise<"invalid" | "same" | "different"> {
  await client.query("BEGIN");
  try {
    const wanted = await answerOf(text, focus, ["whole"]);
    if ("error" in wanted) {
      return "invalid";
    }
    const schemas = schemasOf(where, random);
    await client.query("SAVEPOINT routed");
    const found = await answerOf(text, focus, schemas, where.kind === "everywhere");
    if (/^UPDATE [a-d] /.test(text) && "error" in found && found.error.includes('"placed"')) {
      return (await isSameAfterMove(text, focus, schemas, wanted)) ? "same" : "different";
    }
    const same =
      JSON.stringify(found) === JSON.stringify(wanted) &&
      (!/INSERT|UPDATE|DELETE/.test(text) ||
        (await client.query({ name: "misplaced", text: misplaced })).rowCount === 0);
    return same ? "same" : "different";
  } finally {
    await client.query("ROLLBACK");
  }
}

t.test("routed statements do what one PostgreSQL does", async (test) => {
  const counts: Record<string, number> = {};
  const different: string[] = [];
  let unsound = 0;
  for (let seed = firstSeed; seed < firstSeed + statements && different.length < 5; seed++) {
    if (seed === firstSeed || seed % 1_000 === 0) {
      await fill(Random.stream(Math.floor(seed / 1_000), "rows"));
    }
    const random = Random.stream(seed, "statement");
    const maker = new RandomSql(random);
    const text = maker.statement();
    const plan = planStatement(parse(text), { map, searchPath: ["public"] });
    const where = route(plan, [{ typeOid: 23, binary: false, bytes: Buffer.from(String(maker.focus)) }]);
    if (/^(refused|gather)$/.test(where.kind) && unsound < 20) {
      unsound += Number((await compare(text, maker.focus, { kind: "any" }, random)) === "different");
    }
    // A computed INSERT and a gathering take a gateway; its own tests compare those.
    const outcome =
      "refusal" in where
        ? `${where.kind}: ${where.refusal.id}`
        : where.kind === "gather"
          ? where.kind
          : await compare(text, maker.focus, where, random);
    if (outcome === "different") {
      different.push(`seed ${seed}, $1 = ${maker.focus}, ${describePlan(plan)}: ${text}`);
    }
    const label = outcome === "same" ? where.kind : outcome;
    counts[label] = (counts[label] ?? 0) + 1;
  }
  test.comment(JSON.stringify(counts));
  test.same(different, []);
  test.ok(
    (counts["place"] ?? 0) > statements / 10 && (counts["each"] ?? 0) > statements / 100,
    "many were routed",
  );
  test.equal(unsound, 20, "control: the other statements give wrong answers on one shard");
});
