// needs: postgres
/** Tables move while a bank uses them through a gateway. Its clients get no error, and its books stay right. */
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import type { Step } from "@quorate/sharding/workflow.ts";
import tap, { type Test, test } from "tap";
import { Bank } from "./lib/bank.ts";
import { startLogicalShards } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const shards = await startLogicalShards(tap, 3);
const bank = await Bank.open(shards);
let beforeStep = (_: Step): void => {};
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, {
  moverOf: moversOn(shards.shard),
  beforeStep: (step) => beforeStep(step),
});

/** The limit is for a busy machine. The pauses are shown. */
const patient = { mostPauseMs: 9_000 };

const start = (t: Test, tables: object) => begin(t, "quorate.move_tables('app', $1)", JSON.stringify(tables));

async function begin(t: Test, call: string, ...values: unknown[]): Promise<string> {
  const { rows } = await bench.client.query(`select ${call} as name`, values);
  bench.restart();
  t.equal((await bench.untilFollowing(rows[0].name))["compared"], "equal");
  return rows[0].name;
}

async function turn(t: Test, name: string, kind: "switch" | "reverse"): Promise<void> {
  const { pause_ms: pauseMs } = await bench.order(name, kind, patient);
  await bank.untilMore(50);
  t.comment(`the pause was ${pauseMs} ms`);
  t.same(bank.faults, [], `no client notices the ${kind}`);
}

async function end(t: Test, name: string, kind: "complete" | "cancel", places: string): Promise<void> {
  await bench.order(name, "compare");
  await bench.order(name, kind);
  const sql = `select string_agg(coalesce(key_name, place, kind), ' ' order by relname) from quorate.user_relations`;
  t.same(await shards.onEach(sql), [places, places, places]);
  t.same(await shards.onEach("select count(*)::int from pg_replication_slots"), [0, 0, 0]);
  t.same(await bank.audit(), []);
}

test("single tables become sharded, go back, and become sharded again", async (t) => {
  const name = await start(t, {
    accounts: { key: "id" },
    entries: { key: "account" },
    visits: { key: "account" },
  });
  for (const kind of ["switch", "reverse", "switch"] as const) {
    await turn(t, name, kind);
  }
  await end(t, name, "complete", "id s1 account account");
});

test("other keys, and a reference table", async (t) => {
  const name = await start(t, { visits: { key: "day" }, days: { reference: true } });
  for (const kind of ["switch", "reverse", "switch"] as const) {
    await turn(t, name, kind);
  }
  await end(t, name, "complete", "id reference account day");
});

test("columns get wider types: a key with a foreign key to it, and one of a reference table", async (t) => {
  const typesSql = `select string_agg(atttypid::regtype::text, ' ' order by attname) || (select ' ' || bool_and(convalidated) from pg_constraint
    where connamespace = 'public'::regnamespace) from pg_attribute where (attrelid::regclass::text, attname) in (('accounts', 'id'), ('days', 'opened'))`;
  const types = async () => [...new Set(await shards.onEach(typesSql))];
  const name = await begin(t, "quorate.alter_table('app', 'accounts', $1)", ["ALTER COLUMN id TYPE bigint"]);
  for (const [kind, wanted] of [
    ["switch", "bigint"],
    ["reverse", "integer"],
    ["switch", "bigint"],
  ] as const) {
    await turn(t, name, kind);
    t.same(await types(), [`${wanted} integer true`]);
  }
  await end(t, name, "complete", "id reference account day");
  const other = await begin(t, "quorate.alter_table('app', 'days', $1)", ["alter opened type int8"]);
  await turn(t, other, "switch");
  await end(t, other, "complete", "id reference account day");
  t.same(await types(), ["bigint bigint true"]);
  t.equal(new Set(await shards.onEach("select quorate.definitions_digest()")).size, 1);
});

test("the runner dies at each step of a switch", async (t) => {
  const name = await start(t, { visits: { to: "s2" } });
  for (const [at, kind] of ["fence", "drain", "decide", "settle", "open", "copy"].entries()) {
    let isUnderWay = false;
    const died = new Promise<void>((resolve) => {
      beforeStep = (step) => {
        isUnderWay ||= step.kind === "ready";
        if (isUnderWay && step.kind === kind) {
          beforeStep = () => {};
          bench.restart();
          resolve();
        }
      };
    });
    await Promise.all([died, turn(t, name, at % 2 === 0 ? "switch" : "reverse")]);
  }
  await end(t, name, "cancel", "id reference account day");
});

test("all go back home", async (t) => {
  const home = { to: "s1" };
  const name = await start(t, { accounts: home, days: home, entries: home, visits: home });
  await turn(t, name, "switch");
  await end(t, name, "complete", "s1 s1 s1 s1");
  await bank.close();
});

test("a generated value that comes out differently today is a difference", async (t) => {
  const app = await shards.client();
  const tax = (percent: number) =>
    app.query(`create or replace function tax(int) returns int immutable return $1 * ${percent} / 100`);
  await tax(16);
  await app.query(
    "create table invoices (net int primary key, tax int generated always as (tax(net)) stored)",
  );
  await app.query("insert into invoices values (0), (100)");
  await tax(19);
  await bench.client.query(`select quorate.move_tables('app', '{"invoices": {"to": "s2"}}')`);
  bench.restart();
  t.match(await bench.untilFollowing("move-invoices"), {
    compared: "different",
    comparison: { differences: [{ examples: [{ key: "(100)", is: "different" }] }] },
  });
  await bench.order("move-invoices", "switch", { uncompared: true });
  await t.rejects(bench.order("move-invoices", "complete"), /old side's rows would be deleted/);
  t.match(await bench.order("move-invoices", "complete", { force: true }), { state: "complete" });
});
