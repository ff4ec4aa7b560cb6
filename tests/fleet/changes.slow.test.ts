// needs: postgres, other-majors
// timeout: 45 minutes
/** A fleet gets backups and moves them. A database is imported, and another gets a new major version. */
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { query, testFleet, until } from "./lib.ts";

await using fleet = testFleet(t);
const { run, endedAt, dir } = fleet;
await run(`${fleet.up} --no-backup`);

const marksSql = "select string_agg(what, ' ' order by what) from marks";
const placeOf = async (name: string): Promise<string> =>
  JSON.stringify((await run<{ backup: object }>(`status --tenant ${name}`)).backup);

await t.test("backups are added and moved, and earlier moments can still be restored", async (test) => {
  const shop = await run("fleet create shop --nodes 2 --idle 0");
  const gone = await run("fleet create gone --nodes 1");
  await query(shop, "create table marks (what text); insert into marks values ('a')");
  await query(gone, "create table marks (what text); insert into marks values ('g')");
  await run("fleet suspend gone");
  await test.rejects(run(`fleet backup ${dir}/unmounted/backups`), /The backups stay as they are/);
  test.equal(await placeOf("shop"), "null");

  await run(`fleet backup ${dir}/first`);
  test.match(await placeOf("shop"), /"count":1/);
  await query(shop, "insert into marks values ('b')");
  const [before] = await query(shop, "select clock_timestamp()::text");
  await query(shop, "insert into marks values ('c')");
  await run("fleet drop gone --yes");
  await run("fleet purge gone --yes");

  test.ok(await endedAt(4, `fleet backup ${dir}/second`), "the move is interrupted");
  await run("fleet tend");
  await query(shop, "insert into marks values ('d')");
  test.same(await query(await run("branch shop now --at now"), marksSql), ["a b c d"]);
  test.same(await query(await run("branch shop earlier --at", [String(before)]), marksSql), ["a b"]);
  test.same(await query(await run("fleet restore gone --at now"), marksSql), ["g"]);
  for (const name of ["now", "earlier", "gone"]) {
    await run(`fleet drop ${name} --yes`);
  }
});

await t.test("a database is imported from a listed server", async (test) => {
  const old = await startPostgres();
  test.teardown(() => old.stop());
  await old.sql(`create role admin superuser login password 'admin'; create role store login password 'store';
    create database store owner store`);
  await old.sql(
    `create extension dblink; set role store; create table marks (what text primary key); insert into marks values ('old')`,
    "store",
  );
  const url = `postgresql://admin:admin@127.0.0.1:${old.port}/store`;
  const made = await run("fleet create store --nodes 2 --idle 0");
  const asOwner = { url: made.url.replace(/\/\/[^@]*@/, "//store:store@") };

  await test.rejects(run(`import check ${url} --tenant store`), /only from listed servers/);
  await run("fleet up --import-from 127.0.0.1");
  await test.rejects(run(`import ${url} --tenant fleet`), /runs no workflows/);
  await test.rejects(run(`import ${url} --tenant store`), /fix what blocks/, "dblink");
  await run(`import ${url} --tenant store --exclude-extension dblink`);
  await until(
    "it to follow",
    async () => (await run<{ state: string }>("workflow show --tenant store")).state === "following",
  );
  await test.rejects(query(asOwner, marksSql), /being imported/);
  await test.rejects(run("fleet drop store --yes"), /is being imported/);

  await old.sql("insert into marks values ('later')", "store");
  await run("workflow switch --tenant store");
  await query(asOwner, "insert into marks values ('new')");
  await run("workflow complete --tenant store");
  test.same(await query(asOwner, marksSql), ["later new old"]);
});

await t.test(
  "a database gets a new major version, and its later nodes and copies have the right one",
  async (test) => {
    const majorSql = "select current_setting('server_version_num')::int / 10000";
    await run(`fleet backup ${dir}/second`);
    const aged = await run("fleet create aged --nodes 2 --idle 0 --major 17");
    await query(aged, "create table marks (what text); insert into marks values ('a')");
    test.same(await query(await run("branch aged twin --nodes 2"), majorSql), [17]);
    await run("fleet drop twin --yes");

    await test.rejects(run("fleet upgrade --major 18"), /name the databases/);
    await test.rejects(run("fleet upgrade aged nobody --major 18"), /nobody/);
    await run("fleet upgrade aged --major 18 --dry-run");
    test.same(await query(aged, majorSql), [17]);
    await run("fleet upgrade aged --major 18");
    test.same([await query(aged, majorSql), await query(aged, marksSql)], [[18], ["a"]]);

    test.same(
      await query(await run("fleet restore twin"), majorSql),
      [17],
      "a dropped one keeps its version",
    );
    await run(`fleet up --host h4=${fleet.net}.4/${"abc"[Number(aged.seats[0]?.host.slice(1)) - 1]}`);
    await run(`fleet drain ${aged.seats[0]?.host}`);
    test.same(await query(await run("fleet url aged"), marksSql), ["a"]);
  },
);
