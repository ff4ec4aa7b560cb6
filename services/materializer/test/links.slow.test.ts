// needs: postgres
/** Workflows with tables whose primary and foreign keys lack the shard's key. Keys 1 and 2 are on different shards, 2 and 4 on one. */
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import tap, { type Test, test } from "tap";
import { firstValue, startLogicalShards } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const shards = await startLogicalShards(tap, 2, ["quorate.auto_far_keys = off"]);
const [app, home] = [await shards.client(), await shards.direct("s1")];
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, { moverOf: moversOn(shards.shard) });
await app.query(`
  create table projects (id int primary key, org int not null, code text not null unique);
  create table tasks (id int primary key, org int not null, project int constraint of_project references projects, n int default 0);
  alter table projects replica identity using index projects_code_key;
  insert into projects select n, n, n from generate_series(1, 8) n;
  insert into tasks select n, n % 8 + 1, n % 8 + 1 from generate_series(1, 80) n`);

const tables = JSON.stringify({ projects: { key: "org" }, tasks: { key: "org" } });
const crossing = "insert into tasks values (0, 4, 2)";
const violation = { code: "23503", constraint: "of_project" };
const identities = () =>
  shards.onEach(
    "select string_agg(relreplident::text || pg_get_replica_identity_index(oid), ' ' order by relname) from pg_class where relname in ('projects', 'tasks')",
  );
const identitiesBefore = await identities();

async function start(call: string, name: string): Promise<void> {
  await bench.client.query(`select quorate.${call}`);
  bench.restart();
  await bench.untilFollowing(name);
}

let round = 0;

/** Before each order rows change, and two exchange their keys. So two streams have changes of one id. */
async function carryOut(
  t: Test,
  name: string,
  orders: readonly ("switch" | "reverse" | "complete" | "cancel")[],
) {
  const rowsSql = "select string_agg(t::text, ' ' order by id) from tasks t";
  for (const order of orders) {
    const [one, other] = ++round % 2 ? [1, 2] : [2, 1];
    await app.query(`update tasks set n = n + 1; delete from tasks where id in (79, 80, ${round});
      insert into tasks values (79, ${one}, ${one}), (80, ${other}, ${other})`);
    await app.query(
      `update projects set org = ${round + 8} where id = 8; update tasks set org = ${round + 8} where project = 8`,
    );
    const before = await firstValue(app, rowsSql);
    await bench.order(name, order, { mostPauseMs: 60_000 });
    t.equal(await firstValue(app, rowsSql), before, order);
    await (order !== "cancel" && t.rejects(app.query(crossing), violation));
  }
  t.same(await identities(), identitiesBefore, "the replica identities are as they were");
}

test("old rows that refer to another key stop a move", async (t) => {
  await app.query(crossing);
  await t.rejects(home.query("select quorate.plan_move($1)", [tables]), {
    code: "23503",
    message: /rows of public.tasks refer by foreign key "of_project"/,
    detail: /\(project\)=\(2\)/,
  });
  await app.query("delete from tasks where id = 0");
});

test("a cancelled move leaves nothing behind", async (t) => {
  await start(`move_tables('app', '${tables}', 'tried')`, "tried");
  await t.rejects(app.query(crossing), violation, "new rows are checked from its start");
  await carryOut(t, "tried", ["cancel"]);
  await app.query(`begin; ${crossing}; update projects set org = 9; rollback`);
});

test("the tables are moved, resharded and altered, and each way leads back", async (t) => {
  await start(`move_tables('app', '${tables}', 'spread')`, "spread");
  await carryOut(t, "spread", ["switch", "reverse", "switch", "complete"]);
  t.same(await shards.onEach("select count(*) > 0 from tasks"), [true, true]);
  const [first] = (await app.query("explain (shards) select from tasks where project = 1")).rows;
  t.match(first, { "QUERY PLAN": /likeliest/ }, "the map knows the foreign key");

  await t.rejects(
    home.query(
      "select quorate.plan_alter('projects', '{alter code type int using length(code)}', '{}', true)",
    ),
    {
      code: "0A000",
      detail: /could be equal on two shards/,
    },
  );
  await t.resolves(
    home.query("select quorate.plan_alter('projects', '{alter code type varchar(99)}', '{}', false)"),
    "values that come back exactly stay distinct",
  );
  await start(
    "alter_table('app', 'projects', '{alter id type bigint, alter org type bigint}', 'wider')",
    "wider",
  );
  await carryOut(t, "wider", ["switch", "reverse", "switch", "complete"]);
  await t.rejects(app.query("update projects set org = 4 where id = 2"), violation);

  await start("merge_shards('app', '{s1,s2}', 's2')", "reshard-app");
  await carryOut(t, "reshard-app", ["switch", "reverse", "switch", "complete"]);
  t.same(await shards.onEach("select count(*) > 0 from tasks"), [false, true]);
});
