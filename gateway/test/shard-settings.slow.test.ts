// needs: postgres
/** Settings that change how shards read and answer. */
import type pg from "pg";
import { test } from "tap";
import { Pools } from "../src/cluster/pools.ts";
import type { SettableLeaderSource } from "../src/route/leader-source.ts";
import { readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];

test("settings in a sharded database", async (t) => {
  const { gateway, client, raw } = await startShards(t, { config: { pool: { size: 2, waitMs: 3_000 } } });
  const a = await client();
  await a.query("create table t (id int primary key, n int); select quorate.shard_table('t', 'id')");
  await a.query("insert into t values (1, 0), (2, 0)"); // key 1 is on s1, and key 2 on s2

  await t.test("a role's client_encoding doesn't garble the map of the others", async (t) => {
    await a.query(`create table "tä" (id int); select quorate.shard_table('"tä"', 'id')`);
    await a.query(`insert into "tä" values (2)`);
    await a.query("create role latin login; alter role latin set client_encoding = 'LATIN1'");
    await a.query("grant create on schema public to latin");
    const latin = await client({ user: "latin" });
    await latin.query("set client_encoding = 'UTF8'");
    await latin.query("create table newer ()"); // its pool then reads the map
    t.equal(await value(a, `select id from "tä" where id = 2`), 2);
    await latin.end();
  });

  await t.test("the read level of a login holds on all shards", async (t) => {
    const levels = {
      session: ["quorate.report_commit_lsn", "on"],
      "bounded(500ms)": ["quorate.max_staleness", "500ms"],
    };
    for (const [level, [name, wanted]] of Object.entries(levels)) {
      const c = await client({ options: `-c quorate.read=${level}` });
      for (const id of [1, 2]) {
        t.equal(await value(c, `select current_setting('${name}') from t where id = ${id}`), wanted, level);
      }
      await c.end();
    }
  });

  await t.test("no shard asks a follower once the session reads from leaders", async (t) => {
    const c = await client();
    const asked = t.capture(Pools.prototype, "reader", Pools.prototype.reader);
    const read = () => c.query("select n from t where id = 2");
    await c.query("set quorate.read = eventual");
    await read();
    await read();
    t.not(asked().length, 0, "control");
    await c.query("set quorate.read = leader");
    asked();
    await read();
    t.equal(asked().length, 0);
    await c.end();
  });

  await t.test("a shard never reads a text otherwise than the gateway", async (t) => {
    /** One string and a comment, or with standard_conforming_strings off a second statement. */
    const twoFaced = "'x\\' --'; select 1/0; --";
    const refused = { code: "0A000", message: /backslash/ };
    const c = await client();

    await c.query("set standard_conforming_strings = off");
    await c.query("begin; set local standard_conforming_strings = on");
    await c.query(`set local app.x = ${twoFaced}`);
    const late = value(c, "select current_setting('app.x') from t where id = 2").catch(String);
    t.equal(await late, "x\\", "one that joins late");
    await c.query("rollback; reset all");

    await a.query(`
      create function lax() returns trigger language plpgsql
        as 'begin perform set_config(''standard_conforming_strings'', ''off'', true); return new; end';
      create trigger lax before update on t for each row execute function lax()`);
    await t.rejects(c.query(`update t set n = 1 where '' <> ${twoFaced}`), refused, "after a trigger");
    await a.query("drop trigger lax on t");

    // The last shard has failed before it had the session's settings.
    await c.query("select from t where id = 2");
    await c.query("set standard_conforming_strings = off");
    const s2 = gateway.worker.options.shards[0]?.leaders as SettableLeaderSource;
    const { view } = s2;
    s2.set({ ...view, leader: undefined });
    await t.rejects(c.query("select from t where id = 2"), { code: "57P03" });
    s2.set(view);
    await t.rejects(c.query(`select ${twoFaced}`), refused, "after an outage");
    await c.end();

    const d = await client();
    await d.query("do 'begin reset standard_conforming_strings; end'");
    await a.query("alter role app set standard_conforming_strings = off");
    t.equal(await value(d, `select ${twoFaced}`).catch(String), "x\\", "after a new default");
    await a.query("alter role app reset all");
    await d.end();
  });

  await t.test("a shard without a leader doesn't bring back old settings", async (t) => {
    const c = await client();
    await c.query("select from t where id = 2");
    await c.query("set standard_conforming_strings = off");
    const told: string[] = [];
    c.connection.on("parameterStatus", ({ parameterValue }) => told.push(parameterValue));
    const s2 = gateway.worker.options.shards[0]?.leaders as SettableLeaderSource;
    const { view } = s2;
    s2.set({ ...view, leader: undefined });
    await t.rejects(c.query("select from t where id = 2"), { code: "57P03" });
    s2.set(view);
    t.same(told, [], "the client would quote its strings wrongly");
    await t.rejects(c.query("select 'a\\\\b', $1::int", [1]), { code: "0A000", message: /backslash/ });
    await c.end();
  });

  await t.test("a shard that has left a transaction doesn't undo its SET", async (t) => {
    await a.query("create schema away; select quorate.place_schema('away', 's2'); create table away.u ()");
    const c = await raw();
    await c.query("set role app");
    await c.query("set timezone = 'utc'"); // s2 will spell it UTC, when it gets the role
    await c.query("begin; set timezone = 'Asia/Tokyo'");
    c.send(wire.parse("", "select from away.u"), wire.sync());
    await c.until(1);
    await c.query("select from t where id = 1; commit");
    t.match(readable(await c.query("show timezone")).join(), "Asia/Tokyo");
    c.close();
  });

  await t.test("RESET ROLE frees the connections on all shards", async (t) => {
    await a.query("create role clerk; grant clerk to app; grant all on t to clerk");
    const clients = [await client(), await client(), await client()];
    for (const c of clients) {
      await c.query("set role clerk");
      await t.resolves(c.query("select from t where id = 2"));
      await c.query("reset role");
    }
  });
});
