// needs: postgres
/** Cursors, portals and loops over several shards lock their rows when they are fetched, as one server does. */
import { poll } from "@quorate/common";
import pg from "pg";
import { type Test, test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { type Step, startTwins } from "./lib/twins.ts";

const schema = `
  create table jobs (id int primary key, team int not null, lane int, state text not null default 'ready');
  create table lanes (id int primary key, is_free bool not null);
  create function take() returns int language plpgsql as $$ declare r record; begin
    for r in select id from jobs where state = 'ready' order by id for update skip locked loop
      update jobs set state = 'running' where id = r.id; return r.id;
    end loop; return null; end $$;
  create function next_of(c refcursor) returns int language plpgsql as $$ declare n int; begin
    fetch c into n; return n; end $$;
  create function opened() returns refcursor language plpgsql as $$ declare c refcursor = 'c'; begin
    open c for select id from jobs order by id for update; return c; end $$;
  create function gives_up() returns int language plpgsql as $$
    declare c cursor for select id from jobs order by id for update; n int; begin
    open c; fetch c into n;
    begin fetch c into n; perform 1 / 0; exception when division_by_zero then end;
    fetch c into n; return n; end $$;
  create function is_refused() returns text language plpgsql as $$ declare r record; begin
    for r in select id from jobs order by id for update nowait loop end loop; return 'no';
    exception when lock_not_available then return 'yes'; end $$`;

const rows = `insert into jobs select n, n % 12, n % 3 from generate_series(1, 120) n;
  insert into lanes values (0, true), (1, false), (2, true)`;

const inOrder = "select id from jobs order by id for update";

test("locks of cursors", async (t) => {
  const { same, errorsOf, answersTo, client, servers, onEach } = await startTwins(t);
  await same(t, [schema]);
  t.equal(await errorsOf("select quorate.shard_table('jobs', 'team')"), "");
  await same(t, [rows]);
  const plain = new pg.Client({ host: servers[0]?.socketDirectory, user: "app", database: "plain" });
  await plain.connect();
  /** Another session in each of the two databases. */
  const rivals = [await client(), plain];
  const asRival = (text: string) =>
    Promise.all(
      rivals.map(async (each) => [await each.query({ text, rowMode: "array" })].flat().at(-1)?.rows),
    );

  /** After each step, the same rows are locked in both databases. */
  async function locksAlike(t: Test, steps: readonly Step[]): Promise<void> {
    for (const step of ["begin", ...steps]) {
      await same(t, [step]);
      const [sharded, wanted] = await asRival(`${inOrder} skip locked`);
      t.same(sharded, wanted, "the free rows");
    }
    await same(t, ["rollback"]);
  }

  await t.test("a cursor locks only what is fetched", async (t) => {
    for (const query of [
      inOrder,
      "select id, state from jobs order by lane desc, id for no key update skip locked",
      "select id from jobs order by id desc offset 3 limit 40 for share nowait",
      "select lane from jobs where id in (3, 4, 7) order by lane fetch first 2 rows with ties for update",
      "select state, id from jobs where id = 5 order by lane fetch first 2 rows with ties for update",
      `select id + 1 from (${inOrder}) s`,
      `with j as (${inOrder}) select * from j`,
      "select j.id from jobs j join lanes l on l.id = lane where is_free order by j.id for update of j",
    ]) {
      await locksAlike(t, [
        `declare c cursor for ${query}`,
        "fetch c",
        "fetch 2 from c; move 3 in c",
        "select next_of('c')",
        "fetch absolute 30 from c",
        "fetch all from c; fetch c",
      ]);
    }
  });

  await t.test("so do portals, loops and several cursors at once", async (t) => {
    for (const name of ["p", ""]) {
      await locksAlike(t, [
        [wire.parse("", inOrder), wire.bind(name, ""), wire.execute(name, 2), wire.sync()],
        [wire.execute(name, 3), wire.sync()],
        [wire.execute(name, 0), wire.sync()],
      ]);
    }
    await same(t, ["create table marks (n int primary key)"]);
    t.equal(await errorsOf("select quorate.reference_table('marks')"), "");
    await locksAlike(t, [
      [wire.parse("", inOrder), wire.bind("p", ""), wire.execute("p", 2), wire.sync()],
      "insert into marks values (1)",
      [wire.execute("p", 3), wire.sync()],
    ]);
    await locksAlike(t, ["select take()", "select take(), take()", "select gives_up()"]);
    await locksAlike(t, [
      `declare a cursor for ${inOrder}; declare b cursor for select id from jobs order by id desc for update`,
      "fetch a; fetch b; select id from jobs where id > 50 order by id limit 2 for update; fetch 2 from a",
      "savepoint s; fetch 3 from b",
      "rollback to s; fetch b",
      `savepoint s; declare d cursor for ${inOrder}; release s; fetch 5 from d`,
    ]);
    await same(t, [`begin; declare c cursor for ${inOrder}; fetch 7 from c; commit`, "select take()"]);
    await same(t, ["update jobs set state = 'ready'"]);
  });

  await t.test("a row counts as it is when the cursor gets there", async (t) => {
    const ready = "select id, lane from jobs where state = 'ready' order by id for update";
    await asRival("begin; select from jobs where id in (2, 5) for update");
    await same(t, [`begin; declare c cursor for ${ready} skip locked; fetch 2 from c`]);
    await asRival(
      "update jobs set state = 'done' where id = 4; update jobs set lane = 9 where id = 6; commit",
    );
    await same(t, ["fetch 3 from c", "rollback"]);

    await same(t, [`begin; declare c cursor for ${ready}; fetch c`]);
    await asRival("begin; update jobs set lane = 8 where id = 2");
    const waiting = answersTo("fetch 2 from c");
    const waiters = async () =>
      (await onEach("select count(*)::int from pg_locks where not granted")) as number[];
    await poll(async () => (await waiters()).reduce((sum, each) => sum + each) === 2, {
      what: "both cursors to wait",
      timeoutMs: 60_000,
    });
    await asRival("commit");
    const [sharded, wanted] = await waiting;
    t.same(sharded, wanted);
    await same(t, ["rollback"]);
  });

  await t.test("an error comes at the fetch that causes it", async (t) => {
    await asRival("begin; select from jobs where id in (3, 4) for update");
    await same(t, ["select is_refused()", `begin; declare c cursor for ${inOrder} nowait; fetch 2 from c`]);
    await same(t, ["savepoint s"]);
    t.match(await errorsOf("fetch c"), /C55P03/);
    await same(t, ["rollback to s", "select id from jobs order by id limit 1 for update", "commit"]);
    await asRival("rollback");
  });

  await t.test("a closed cursor no longer uses its table", async (t) => {
    const open = `declare c cursor for ${inOrder}; fetch c`;
    const portal = (name: string): Step => [
      wire.parse("", inOrder),
      wire.bind(name, ""),
      wire.execute(name, 1),
      wire.sync(),
    ];
    for (const steps of [
      [open, "close c"],
      [open, "close all"],
      [`savepoint s; ${open}; rollback to s`, open, "close c"],
      [portal("p"), [wire.closePortal("p"), wire.sync()]],
      [portal("")],
      ["select take()"],
      ["select opened(); fetch c", "close c"],
      ["select opened(); fetch c", "close all"],
    ]) {
      await same(t, ["begin", ...steps, "truncate jobs", "rollback"]);
    }
  });

  await Promise.all(rivals.map((each) => each.end()));
});
