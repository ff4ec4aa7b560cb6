// needs: postgres
/** Session-level advisory locks outlive a rollback, so a statement that the gateway repeats must not change them twice. */
import t from "tap";
import { bound, startTwins } from "./lib/twins.ts";

t.setTimeout(300_000);
const twins = await startTwins(t);
const [lock, held] = ["select pg_advisory_lock(8)", "select pg_advisory_unlock(8)"];
const write = "update errands set runs = runs + 1";

t.test("the tables", async (t) => {
  await twins.same(t, ["create table errands (shop int, runs int); create table malls (id int primary key)"]);
  t.equal(
    await twins.errorsOf("select quorate.shard_table('errands', 'shop'), quorate.reference_table('malls')"),
    "",
  );
  await twins.same(t, ["insert into errands select generate_series(1, 12), 0"]);
});

t.test("the gateway notices when a function begins to unlock", async (t) => {
  const define = (body: string) =>
    `create or replace function let_go() returns bool language sql begin atomic select ${body}; end`;
  await twins.same(t, [
    define("false"),
    `create function leave() returns void language plpgsql as $$ begin if let_go() then ${write}; end if; end $$`,
    ...[lock, "select leave()", define("pg_advisory_unlock(8)"), "select leave()", held],
    "select sum(runs) from errands",
  ]);
});

t.test("a missed snapshot after an unlock doesn't invite a retry", async (t) => {
  await twins.same(t, [
    "create function depart() returns void language plpgsql as 'begin perform leave(); end'",
  ]);
  const client = await twins.client();
  await client.query("set default_transaction_isolation = 'repeatable read'");
  await client.query(lock);
  await t.rejects(client.query("select depart()"), { code: "QR011", message: /advisory lock/ });
});

t.test("a statement that has released an earlier statement's lock is not repeated", async (t) => {
  const ifUnlocked = `if pg_advisory_unlock(8) then ${write}; end if`;
  const afterUnlockAll = `perform pg_advisory_unlock_all(); ${write}`;
  const block = (body: string): string => `do $$ begin ${body}; end $$`;
  await twins.same(t, [
    ...[lock, block(`${write}; perform pg_advisory_unlock(8)`), held],
    ...[lock, "begin", block(ifUnlocked), "commit", held],
    `create function tidy() returns void language plpgsql as $$ begin
       perform pg_advisory_lock(8), pg_advisory_xact_lock(9); ${afterUnlockAll};
     end $$`,
    "select tidy()",
  ]);
  const afterNotice = `raise notice 'a'; perform pg_advisory_unlock(8); raise notice 'b'; ${write}`;
  // Each is a new function, because the gateway begins a transaction for those that are known to need one.
  for (const [index, body] of [ifUnlocked, afterUnlockAll, afterNotice].entries()) {
    await twins.same(t, [
      `create function finish${index}() returns void language plpgsql as $$ begin ${body}; end $$`,
      `create procedure close${index}() language plpgsql as $$ begin ${body}; end $$`,
      ...[
        `select finish${index}()`,
        `call close${index}()`,
        `copy (select finish${index}()) to stdout`,
        block(body),
      ].flatMap((sql) => [lock, sql, held]),
      "select sum(runs) from errands",
    ]);
  }
});

t.test("a trigger of a known statement unlocks, and then needs other shards", async (t) => {
  await twins.same(t, [
    "create table chores (really bool)",
    `create function done() returns trigger language plpgsql as $$ begin
       if pg_advisory_unlock(8) and new.really then ${write}; end if; return null;
     end $$;
     create trigger done after insert on chores for each row execute function done()`,
    ...[..."ffffft"].flatMap((really) => [lock, bound("insert into chores values ($1)", really), held]),
    "select sum(runs) from errands",
  ]);
});

t.test("code that may commit stays outside of a transaction block", async (t) => {
  await twins.same(t, [
    `create procedure batches(really bool) language plpgsql as $$ begin
       if pg_advisory_unlock(8) and really then ${write}; else commit; end if;
     end $$`,
    ...[lock, "do $$ begin commit; end $$", "vacuum chores", "call batches(false)", held],
  ]);
  const client = await twins.client();
  await client.query(lock);
  await t.rejects(client.query("call batches(true)"), { code: "QR011", hint: /BEGIN/ });
  await twins.same(t, ["select sum(runs) from errands"]);
});

t.test("a pipeline of known statements takes its lock once", async (t) => {
  const pipeline = (really: string) =>
    [...bound(lock).slice(0, -1), ...bound("select visit($1)", really)] as Buffer[];
  await twins.same(t, [
    `create function visit(really bool) returns void language plpgsql as $$ begin if really then ${write}; end if; end $$`,
    ...["f", "f", "f", "f", "f", "t"].flatMap((really) => [pipeline(really), held, held]),
    "select pg_advisory_unlock_all()",
  ]);
});

t.test("a reference table's trigger unlocks once", async (t) => {
  await twins.same(t, [
    `create function object() returns trigger language plpgsql as $$ begin
       if pg_advisory_unlock(8) then raise 'it was locked'; end if; return null;
     end $$;
     create trigger object after insert on malls for each row execute function object()`,
    lock,
  ]);
  await twins.same(t, ["insert into malls values (1)", "select count(*) from malls", held], 1);
});

t.test("a lock of home is taken once if a later shard fails", async (t) => {
  await twins.same(t, [
    `create function claim() returns trigger language plpgsql as $$ begin perform pg_advisory_lock(8); return new; end $$;
     create function deny() returns trigger language plpgsql as $$ begin raise 'denied'; end $$`,
  ]);
  t.equal(await twins.errorsOf("select quorate.shard_function('claim()', null)"), "");
  await twins.same(t, [
    `create trigger claim before insert on malls for each row execute function claim();
     create or replace trigger object after insert on malls for each row execute function deny()`,
  ]);
  await twins.same(t, ["insert into malls values (2)", held, held], 1);
});

t.test("an unlock that can't reach home is refused only if the session holds a lock", async (t) => {
  await twins.same(t, [
    "create trigger object after insert on errands for each row execute function object()",
    "alter function object set standard_conforming_strings = off", // such code can make no calls
    ...[1, 2, 3, 4, 5, 6].map((shop) => `insert into errands values (${shop}, 0)`),
    ...["begin", "select from chores", "insert into errands select generate_series(1, 6), 0", "commit"],
  ]);
  for (const shop of [1, 2, 3, 4, 5, 6]) {
    await twins.errorsOf(lock);
    t.match(await twins.errorsOf(`insert into errands values (${shop}, 0)`), /P0001|QR011/);
  }
});

t.test("a holder needs no right to read the bodies of functions", async (t) => {
  await twins.same(t, ["select pg_advisory_unlock_all()", "create procedure idle() language sql as ''"]);
  const admin = await twins.servers[0]?.connect("", "app");
  await admin?.query("set local quorate.everywhere = on; revoke select on pg_proc from public");
  await admin?.end();
  await twins.same(t, [lock, "call idle()", held]);
});
