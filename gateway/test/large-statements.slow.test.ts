// needs: postgres
/** With shards, large statements give the same results, and the worker's own thread doesn't parse them. */
import t from "tap";
import { read, Texts } from "../src/shards/routing/statements.ts";
import { startShards } from "./lib/shards.ts";

const shards = await startShards(t);
const client = await shards.client();
await client.query("create table big (id int not null, v text); select quorate.shard_table('big', 'id')");
await client.query("create table drawn (id uuid not null default gen_random_uuid(), n int)");
await client.query("select quorate.shard_table('drawn', 'id')");
const ids = Array.from({ length: 4_000 }, (_, at) => at + 1);
const first = async (text: string, values?: unknown[]): Promise<unknown> =>
  (await client.query({ text, values: values ?? [], rowMode: "array" })).rows[0]?.[0];

t.test("rows, keys and parameters", async (t) => {
  // The parser gives its trees as JSON.
  const parses = t.capture(JSON, "parse", JSON.parse);
  const largeTrees = (): number => parses().filter(({ args }) => String(args[0]).length > 100_000).length;
  const rows = ids.map((id) => `(${id}, 'v${id}')`);
  const { rows: returned } = await client.query(`insert into big values ${rows} returning id`);
  t.same(
    returned.map(({ id }) => id),
    ids,
  );
  const more = ids.map((id) => id + ids.length);
  t.equal(
    (await client.query(`insert into big values ${ids.map((id) => `($${id}, 'p')`)}`, more)).rowCount,
    4_000,
  );
  t.equal((await client.query(`insert into drawn (n) values ${ids.map((id) => `(${id})`)}`)).rowCount, 4_000);
  t.equal(
    await first(`select count(*) from big where id in (${ids}, ${ids}, ${ids}) and v = 'v' || id`),
    "4000",
  );
  t.equal(await first("select count(*) from big where id = any($1) and v = 'p'", [more]), "4000");
  t.equal(await first("select v from big where id = 4321"), "p");
  t.equal(largeTrees(), 0);
  await client.query(`insert into big values ${ids.map((id) => `(-${id} + 0, 'c')`)}`);
  t.ok(largeTrees() > 0, "control: computed keys need the whole tree");
  t.equal(await first("select count(*) from big"), "12000");
});

t.test("several statements, errors, and a large parameter", async (t) => {
  const padding = `/* ${"x".repeat(20_000)} */`;
  t.match(await client.query(`select 1 as n ${padding}; select 2 as n`), [
    { rows: [{ n: 1 }] },
    { rows: [{ n: 2 }] },
  ]);
  await t.rejects(client.query(`selec 1 ${padding}`), { code: "42601" });
  const value = "0123456789".repeat(700_001);
  await client.query("insert into big values ($1, $2)", [0, value]);
  t.ok((await first("select v from big where id = 0")) === value);
  await t.rejects(client.query("insert into big values ($1, ($2::text)::int)", [0, `x${value}`]), {
    code: "22P02",
  });
  t.equal(await first("select 1"), 1);
});

t.test("a SERIALIZABLE transaction reaches other keys as with short statements", async (t) => {
  const outcomes = async (padding: string): Promise<string[]> => {
    const all = [];
    for (const second of ids.slice(0, 24)) {
      await client.query("begin isolation level serializable");
      await client.query(`select v from big where id = 1 ${padding}`);
      const answer = client.query(`select v from big where id = ${second} ${padding}`);
      all.push(await answer.then(({ rows }) => rows[0].v).catch(String));
      await client.query("rollback");
    }
    return all;
  };
  const short = await outcomes("");
  t.notMatch(short.join(), /error/i);
  t.same(await outcomes(`/* ${"x".repeat(20_000)} */`), short);
});

t.test("all constants of a tree have their places in the same text", async (t) => {
  const text = `;\n  select v from big where id in (${ids.slice(0, 3_000)})`;
  const [statement] = (await new Texts().statementsOf(text)) ?? [];
  t.ok(JSON.stringify(statement?.node) === JSON.stringify(read(text)?.[0]?.node));
});
