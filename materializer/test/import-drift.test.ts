/** What changes beside the streams of an import must never end in a switch to other rows. */
import type pg from "pg";
import tap, { type Test, test } from "tap";
import { importMover } from "../src/import/mover.ts";
import { makeRoles, serverOf, sessionOf, startOldServer, wishFor } from "./lib/shop.ts";
import { ownServer, startLeader, Workbench } from "./lib/workbench.ts";

const [old, leader] = await Promise.all([startOldServer(), startLeader(tap)]);
tap.teardown(() => old.stop());
await makeRoles(old);

const rowsOf = async (client: pg.Client): Promise<string[]> =>
  (await client.query("select t::text from t order by 1")).rows.map((row) => row.t);

/** It follows, and is compared. */
async function importing(t: Test, name: string, schema: string, options = "") {
  await old.sql(`create database ${name} owner shopkeeper ${options}`);
  const there = await sessionOf(await serverOf(old, name).address());
  await there.query(`set client_encoding = 'UTF8'; set role shopkeeper; ${schema}; reset role`);
  const bench = await Workbench.open(t, leader, {
    moverOf: ({ id, wish }, logger) =>
      importMover(wish, { id, own: (each) => ownServer(leader, each), binDir: old.build.bin, logger }),
  });
  await bench.start(name, "import", wishFor(old, name));
  const { compared } = await bench.untilFollowing(name);
  const here = await sessionOf(await ownServer(leader, name).address());
  t.after(async () => {
    await Promise.all([there.end(), here.end()]);
    await bench.order(name, (await bench.show(name))["serving"] === "old" ? "cancel" : "complete");
  });
  const ids = await bench.client.query("select id from quorate.workflow_records where name = $1", [name]);
  const order = (kind: "switch" | "reverse" | "compare") => bench.order(name, kind, { mostPauseMs: 60_000 });
  return { there, here, bench, compared, order, own: `quorate_import_${ids.rows[0].id}` };
}

test("values for a column that has become wider wait, and aren't cut", async (t) => {
  const schema = "create table t (k int primary key, v varchar(5), n numeric(6, 2))";
  const { there, here, bench, order } = await importing(t, "wider", schema);
  const widen = "alter table t alter v type varchar(20), alter n type numeric(8, 4)";
  await there.query("insert into t values (1, 'short', 1)");
  await there.query(`${widen}; insert into t values (2, 'much longer', 1.2345)`);
  await t.rejects(order("compare"), /"v"|columns of public\.t/);
  await bench.until("wider", "to name both types", ({ problem }) =>
    /varying\(20\).*varying\(5\)/.test(problem),
  );
  await here.query(widen);
  await bench.until("wider", "to go on", ({ problem }) => problem === null);
  await order("switch");
  t.same(await rowsOf(here), ["(1,short,1.0000)", '(2,"much longer",1.2345)']);
});

test("a comparison counts only until a statement changes rows without the stream", async (t) => {
  const schema = "create table t (k int primary key, n int); insert into t values (1, 1)";
  const { there, here, bench, order } = await importing(t, "rewritten", schema);
  const rewrite = "alter table t alter n type int using n * 100";
  await there.query(rewrite);
  bench.restart();
  await t.rejects(order("switch"), /since the last comparison/);
  await t.rejects(order("switch"), /found differences/);
  await here.query(rewrite);
  await order("compare");
  await order("switch");
  await Promise.all([there, here].map((side) => side.query("alter table t add r float8 default random()")));
  await t.rejects(order("reverse"), /since the last comparison/);
});

test("an old server that has lost the commits of the switch is no way back, and gets no row twice", async (t) => {
  const schema = "create table t (n int); alter table t replica identity full; insert into t values (1)";
  const { there, here, bench, order, own } = await importing(t, "forgetful", schema);
  await order("switch");
  bench.kill();
  await there.query(`delete from ${own}.ledger`);
  await here.query("insert into t values (2)");
  bench.restart();
  await t.rejects(order("reverse"), /has lost .* no way back/);
  t.same(await rowsOf(there), ["(1)"]);
});

test("equal text is equal in any encoding; nobody but a superuser adds a step", async (t) => {
  await leader.sql("create database latin");
  const schema = "create table t (k text primary key); insert into t values ('ä')";
  const latin = "template template0 encoding 'LATIN1' locale 'C'";
  const { there, here, compared, order, own } = await importing(t, "latin", schema, latin);
  t.equal(compared, "equal");
  await there.query("insert into t values ('ö')");
  await order("compare");
  await here.query("set quorate_stream.applying = on; update t set k = 'ü' where k = 'ö'");
  await t.rejects(order("compare"), /the sides differ/, "control");

  await here.query("create role writer in role pg_write_all_data; set session authorization writer");
  const step = `insert into ${own}.steps values (1, false, '', 'alter role writer superuser')`;
  await t.rejects(here.query(step), { code: "23514" });
});
