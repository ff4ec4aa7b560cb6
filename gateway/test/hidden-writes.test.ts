// needs: postgres
/**
 * A server connection is lost after the commit, before its answer. What only reads is made again; what writes, though
 * its text doesn't show it, is not.
 */

import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { writerIn } from "../src/session/writers.ts";
import { closeBarrier } from "./lib/barrier.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { startProxy } from "./lib/proxy.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { answerOf, scene } from "./lib/scene.ts";

const writes = (what: string) => `language sql as 'insert into logbook values (''${what}'')`;

t.test("what was executed isn't made again if it may have written", async (t) => {
  const postgres = await startPostgres();
  t.teardown(() => postgres.stop());
  await postgres.sql(`create table logbook (what text);
do $$ begin for i in 1..1000 loop
execute format('create function vol%s(x int) returns int language sql as ''select %s + x''', i, i);
execute format('create function sta%s(x int) returns int stable language sql as ''select %s + x * 2 + 3''', i, i);
end loop; end $$;
create table t (a int); insert into t values (1);
create function log(what text) returns int ${writes("overload")} returning 1';
create function log_it(t) returns int ${writes("column")} returning 1';
create type logged as (a text);
create function to_logged(int) returns logged ${writes("cast")} returning row(''x'')::logged';
create cast (int as logged) with function to_logged(int);
create function is_fine(text) returns bool ${writes("domain")} returning true';
create domain checked as text check (is_fine(value));
create function indirectly() returns int language plpgsql stable as 'begin return log(''x''); end';
create view peek as select indirectly() as b;
create view peek_again as select * from peek;
create function add_up(int, int) returns int ${writes("operator")} returning 1';
create operator @@@ (leftarg = int, rightarg = int, function = add_up);
create table guarded (a int); insert into guarded values (1);
alter table guarded enable row level security;
create policy p on guarded using (log_it(row(a)::t) = 1);
create role app login password 'secret'; grant all on all tables in schema public to app;
create function touch() returns trigger language plpgsql as 'begin return new; end';
create table plain (a int default log('x')); insert into plain values (7);
create trigger touch before insert on plain for each row execute function touch();
grant all on plain to app; truncate logbook`);
  let armed = false;
  let asked = "";
  const proxy = await startProxy(postgres.port, {
    cut: (chunk, { sent }) => {
      const cuts = armed && sent.slice(-asked.length - 200).includes(asked) && chunk.includes("SELECT 1\0");
      armed &&= !cuts;
      return cuts;
    },
  });
  t.teardown(() => proxy.close());
  const gateway = await startTestGateway(
    { host: "127.0.0.1", port: proxy.port },
    { authentication: { method: "scram", user: "postgres" } },
  );
  t.teardown(() => gateway.close());
  const client = await gateway.client({ user: "app", password: "secret" });
  t.teardown(() => client.end());
  const lose = async (text: string, values?: unknown[]): Promise<string> => {
    await client.query("select now()");
    armed = true;
    asked = text;
    const answer = await client.query(text, values).then(
      ({ rows }) => JSON.stringify(rows),
      ({ code }) => code,
    );
    t.equal(armed, false, "control: the connection was lost");
    return answer;
  };

  for (const text of [
    "select log('x')",
    "select t.log_it from t",
    "select 1::logged",
    "select 'x'::checked",
    "select * from peek",
    "select * from peek_again",
    "select 1 @@@ 2",
    "select * from guarded",
    "select 1 -- why\r; insert into logbook values ('comment')",
  ]) {
    await postgres.sql("truncate logbook");
    t.equal(await lose(text), "08007", text);
    t.equal(await postgres.sql("select count(*) from logbook"), "1", "written once");
  }
  t.equal(await lose("select log($1)", ["x"]), "08007", "with a parameter");
  for (const text of ["select a from plain", "select a from plain where a > log(1.0) and a < 8 -- touch"]) {
    await postgres.sql("alter function log(text) rename to log_text");
    t.equal(await lose(text), '[{"a":7}]', `control: ${text}`);
    await postgres.sql("alter function log_text(text) rename to log");
  }
});

t.test("many clients that lose their server at once ask one question", async (t) => {
  const postgres = await startPostgres();
  t.teardown(() => postgres.stop());
  const proxy = await startProxy(postgres.port);
  t.teardown(() => proxy.close());
  const gateway = await startTestGateway({ host: "127.0.0.1", port: proxy.port });
  t.teardown(() => gateway.close());
  const clients = await Promise.all(Array.from({ length: 10 }, () => gateway.client()));
  const barrier = await closeBarrier(postgres);
  const answers = clients.map((client) => client.query("select 'read' as what from barrier"));
  await barrier.reached(10);
  for (const passage of proxy.passages) {
    passage.lose();
  }
  await barrier.open();
  t.same(
    (await Promise.all(answers)).map(({ rows }) => rows[0].what),
    Array(10).fill("read"),
  );
  const asked = proxy.passages.map(({ sent }) => sent.split("WITH RECURSIVE said").length - 1);
  t.equal(
    asked.reduce((sum, each) => sum + each),
    1,
  );
  await Promise.all(clients.map((client) => client.end()));

  await postgres.sql(`create table logbook (what text);
create function log(what text) returns int ${writes("transaction")} returning 1'`);
  const client = await RawClient.login(gateway.port, { user: "postgres", database: "postgres" });
  const run = (text: string) => [wire.parse("", text), wire.bind("", ""), wire.execute("")];
  const again = await closeBarrier(postgres);
  client.send(...run("begin"), ...run("select log('x') from barrier"), wire.sync());
  await again.reached();
  for (const passage of proxy.passages) {
    passage.lose();
  }
  await again.open();
  t.equal(readable(await client.until(1)).at(-1), "Z T", "a transaction that had only begun is begun again");
  await client.query("commit");
  t.equal(await postgres.sql("select count(*) from logbook"), "1");
  client.close();
});

t.test("names are found however they are written", async (t) => {
  const found = (text: string, ...names: string[]) => writerIn(text, names);
  t.equal(found("select public . LOG_IT(1)", "log_it"), "log_it");
  t.equal(found('select "Log It"(1)', "Log It"), "Log It");
  t.equal(found('select "a""b"(1)', 'a"b'), 'a"b');
  t.equal(found(`select ${"a".repeat(70)}(1)`, "a".repeat(63)), "a".repeat(63), "PostgreSQL cuts it");
  t.equal(found('select u&"\\006cog"(1)', "log"), "", "escaped");
  t.equal(found("select gr\u00f6\u00dfe(1)", "gr\u00f6\u00dfe"), "gr\u00f6\u00dfe");
  t.equal(found("select a@@@b", "@@@"), "@@@");
  t.equal(found("select 1", ""), "", "nothing can be trusted");
  t.equal(found("select 'x' from logbook, log_it", "log", "gr\u00f6\u00dfe", "+"), undefined, "control");
});

t.test("clients that await another one's question go on when that one's server is lost", async (t) => {
  const postgres = await startPostgres();
  const { gateway, proxy, login } = await scene(t, postgres);
  t.teardown(() => postgres.stop());
  const clients = [await login(), await login(), await login()];
  const locker = await RawClient.login(postgres.port, { user: "postgres", database: "postgres" });
  await locker.query("begin; lock pg_policy"); // the question reads it, too
  for (const client of clients) {
    client.send(wire.query("select count(*) from pg_policy"));
  }
  const waiting = "select count(*) from pg_locks where not granted";
  await poll(async () => (await postgres.sql(waiting)) === "3", { timeoutMs: 20_000, what: "all to run" });
  for (const passage of proxy.passages) {
    passage.lose();
  }
  const asker = () => proxy.passages.find(({ sent }) => sent.includes("WITH RECURSIVE said"));
  const allWait = () => [...gateway.worker.clients.values()].every(({ phase }) => phase.kind === "preparing");
  await poll(() => allWait() && asker() !== undefined, { timeoutMs: 20_000, what: "the question" });
  asker()?.lose();
  locker.close();
  const answers = await Promise.all(clients.map(async (client) => answerOf(await client.until(1))));
  t.same(answers.sort(), ["0", "0", "E57P02"], "only the one that asked has lost a second server");
});
