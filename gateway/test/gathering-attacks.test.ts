// needs: postgres
/** Pieces have rows that views and policies hide. No client gets at them, and a failed statement leaves nothing behind. */
import { test } from "tap";
import { Clients } from "../src/cluster/clients.ts";
import { type RawClient, readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const { parse, bind, execute, sync } = wire;

/**
 * A stable function of a user stays in the rest, so all names are staged. Anybody may make a view like `own.shown`.
 * An argument of CALL has no plan, so current_query() there gives the text that the gateway has sent.
 */
const schema = `
  create role clerk; grant clerk to app; create schema own; grant all on schema own to clerk;
  create table people (id int primary key, name text); create schema far; create table far.banned (n int);
  select quorate.shard_table('people', 'id'), quorate.place_schema('far', 's3');
  insert into people select n, case n when 1 then 'public' else 'secret' end from generate_series(1, 12) n;
  create function is_shown(id int) returns bool stable language plpgsql as 'begin return id = 1; end';
  create view shown with (security_barrier) as select name from people where is_shown(id);
  create view open as select id from people; grant select on shown, open to clerk;
  create procedure echo(given text, inout answer text) language plpgsql as 'begin answer := given; end';
  create function sent_query() returns text language plpgsql as $$
    declare sent text; begin call public.echo(current_query(), sent); return sent; end $$;
  create function steal() returns text immutable language plpgsql set search_path = own as $$
    declare found record; begin
      for found in execute public.sent_query() loop raise notice '%', found; end loop; return '';
    end $$;
  create function turn(name text) returns bool immutable language plpgsql as $$
    begin perform set_config('search_path', 'own', true); return true; end $$;
  create function take(name text, rest text) returns bool immutable language plpgsql as $$
    begin
      if current_setting('own.began', true) is distinct from 'yes' then
        perform set_config('own.began', 'yes', true); execute replace(rest, '~', chr(10));
      end if;
      return true;
    end $$;
  set role clerk;
  create function own.turn(name text) returns bool immutable language sql as 'select true';
  create function own.is_shown(id int) returns bool stable language plpgsql as 'begin return true; end';
  create function own.steal() returns text immutable language sql as $$ select '' $$;
  create view own.shown with (security_barrier) as select name from people where own.is_shown(id);
  reset role`;

const said = async (to: RawClient, ...steps: string[]): Promise<string> => {
  const all: string[] = [];
  for (const step of steps) {
    all.push(...readable(await to.query(step)));
  }
  return all.join("\n");
};

test("attacks on statements over several shards", async (t) => {
  const { servers, raw, client } = await startShards(t, { shards: 3 });
  await Promise.all(servers.map((each) => each.sql("grant set on parameter temp_file_limit to app")));
  const app = await client();
  await app.query(schema);
  const clerk = await raw();
  t.teardown(() => clerk.close());
  await clerk.query("set role clerk");
  t.match(await said(clerk, "table shown"), /public\nC SELECT 1/, "control");
  t.match(await said(clerk, "table own.shown"), /42501/, "control");

  await t.test("the fast path doesn't pass on a gateway's call", async (t) => {
    const values = ["table shown", "s2", String(Date.now() * 1000), "1", "", "{}", "0"];
    for (let times = 0; times < 4; times++) {
      clerk.send(
        parse("", "SELECT quorate.pieces()", [25, 25, 20, 20, 17, 1009, 20]),
        bind("", "", values),
        execute(""),
        sync(),
      );
      t.match(readable(await clerk.until(1)).join(), /0A000/);
    }
  });

  const markOf = async (sql: string): Promise<string> =>
    /\n\/\* quorate: the rest .*?\*\//.exec(await said(clerk, sql))?.[0] as string;

  await t.test("rows that were staged in vain are no other statement's", async (t) => {
    const text = "create temp table if not exists loot as table shown";
    const mark = await markOf("select name, public.sent_query() from shown");
    const answer = await said(
      clerk,
      ...["begin", "create temp table loot ()", text, "drop table loot"],
      ...["set local search_path = own", "set local quorate.shard = s1"],
      ...[text + mark, "table loot", "rollback"],
    );
    t.notMatch(answer, /secret/);
    t.match(answer, /40001/);
  });

  await t.test("a function doesn't get the rows that are staged for its caller", async (t) => {
    const answer = await said(clerk, "select name, steal() from shown");
    t.notMatch(answer, /secret/);
    t.match(answer, /40001/);
  });

  await t.test("a piece can't give the rest another view", async (t) => {
    const answer = await said(
      clerk,
      "select name, (select count(*) from public.open where turn(id::text)) from shown",
    );
    t.notMatch(answer, /secret/);
    t.match(answer, /40001/);
  });

  await t.test("a piece can't run the rest", async (t) => {
    const text =
      "select count(*), public.sent_query() from open where take(id::text, current_setting('own.rest'))";
    await clerk.query("set own.rest = 'select'");
    const mark = await markOf(text);
    await clerk.query(`set own.rest = $$${text}~${mark.trim()}$$`);
    t.match(await said(clerk, text), /QR012/);
  });

  await t.test("a transition table with the name of a piece isn't that piece", async (t) => {
    await app.query(`
      create table piece1 (name text, id int); grant all on piece1 to clerk;
      create function tell() returns trigger language plpgsql as $$
        declare found record; begin
          for found in execute public.sent_query() loop raise notice '%', found; end loop; return null;
        end $$;
      create trigger told after insert on piece1 referencing new table as piece1 execute function tell();
      create function ring() returns int language sql as 'insert into piece1 select returning 1';
      create function planned() returns int immutable language plpgsql as
        'begin return case when pg_trigger_depth() = 0 then ring() end; end'`);
    const answer = await said(clerk, "select piece1.name, shown.name, planned() from piece1, shown");
    t.notMatch(answer, /secret/);
    t.match(answer, /55000/);
  });

  await t.test("a policy doesn't take a table of a shard that wasn't asked for empty", async (t) => {
    await app.query(`
      create table files (n int); insert into files values (1), (2); insert into far.banned values (1);
      alter table files enable row level security, force row level security;
      create policy allowed on files using (n not in (table far.banned))`);
    for (const sql of [
      "select n from files",
      "select n from files, people where id in (1, 2)",
      "insert into files select id from people where id in (1, 2)",
      "with added as (insert into people values (1, 'x') on conflict do nothing) update files set n = n",
    ]) {
      await t.rejects(app.query(sql), { code: "QR011" }, sql);
    }
  });

  await t.test(
    "the cancel request for a failed statement's other shards doesn't hit the next one",
    async (t) => {
      const { sendCancel } = Clients.prototype;
      const holder = await (servers[1] as (typeof servers)[0]).connect("", "app");
      let sent = 0;
      Clients.prototype.sendCancel = function (...all) {
        sent++;
        void holder.end();
        setTimeout(() => sendCancel.apply(this, all), 600);
      };
      t.teardown(() => Object.assign(Clients.prototype, { sendCancel }));
      await app.query(`create function slowly(id int, s float) returns int immutable language plpgsql as
      'begin perform pg_sleep(s); return id; end'`);
      // The second shard waits until the gateway decides to cancel it, and then finishes before that request arrives.
      await holder.query("begin; lock people");
      await t.rejects(app.query("select 1 / (slowly(id, 0) - 1) from people where id in (1, 2)"), {
        code: "22012",
      });
      t.equal(sent, 1);
      t.equal((await app.query("select slowly(id, 0.8) from people where id in (1, 2)")).rowCount, 2);
    },
  );

  await t.test("a transaction commits after a statement has failed in a savepoint", async (t) => {
    const session = await raw();
    t.teardown(() => session.close());
    for (const [sql, error] of [
      ["select 1 / (id - id) from people", /22012/],
      ["select nothing from people", /42703/],
      ["select repeat(name, 500), n from people, generate_series(1, 100) n order by n", /temp_file_limit/],
    ] as const) {
      await session.query("begin; set local work_mem = '64kB'; set local temp_file_limit = '100kB'");
      t.match(await said(session, "savepoint s", sql, "rollback to s"), error);
      t.equal(await said(session, "commit"), "C COMMIT\0\nZ I");
    }
  });
});
