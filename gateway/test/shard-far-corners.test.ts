/** Far foreign keys with other roles, many rows, triggers of reference tables, and rivals. Compared with one server. */
import { test } from "tap";
import { startTwins } from "./lib/twins.ts";

test("corners of far foreign keys", async (t) => {
  const { same, errorsOf, servers, client } = await startTwins(t);
  await Promise.all(servers.map((server) => server.sql("create role guest; grant guest to app")));
  await same(t, [
    "create table projects (id int primary key, org int not null); create table users (id int primary key)",
  ]);
  t.equal(
    await errorsOf("select quorate.shard_table('projects', 'org'), quorate.reference_table('users')"),
    "",
  );
  await same(t, ["insert into projects select n, n from generate_series(1, 12000) n"]);

  await t.test("a role needs no right on the other table, and sees no value that it can't read", (t) =>
    same(
      t,
      [
        `create table seats (org int not null, project int unique references projects on delete cascade);
         grant insert on seats to guest; grant delete, update (id), select (org) on projects to guest`,
        "set role guest",
        "begin isolation level repeatable read; insert into seats values (1, 2), (1, 3), (2, 1); commit",
        "insert into seats values (1, 0)",
        "update projects set id = 0 where org = 1",
        "delete from projects where org = 2",
        "reset role",
        "select * from seats order by 2",
      ],
      2,
    ),
  );

  await t.test("an action fires the AFTER trigger of a reference table once", (t) =>
    same(t, [
      `alter table users add project int references projects on delete set null;
       create table log (id int);
       create function note() returns trigger language plpgsql as 'begin insert into log values (old.id); return null; end';
       create trigger note after update on users for each row execute function note()`,
      "insert into users select n, n from generate_series(3, 9) n",
      "delete from projects where id between 3 and 8",
      "select * from log order by 1",
    ]),
  );

  await t.test("more rows than one batch holds", (t) =>
    same(t, [
      "insert into seats select 1, n from generate_series(100, 12000) n",
      "delete from projects where id between 200 and 11000",
      "select count(*), sum(project) from seats",
    ]),
  );

  await t.test("two first crossing rows at once", async (t) => {
    await same(t, ["create table shares (org int not null, project int references projects)"]);
    const rivals = [await client(), await client()];
    t.teardown(() => Promise.all(rivals.map((each) => each.end())));
    const insert = (each: (typeof rivals)[number]) => each.query("insert into shares values (2, 1)");
    for (const [at, outcome] of (await Promise.allSettled(rivals.map(insert))).entries()) {
      if (outcome.status === "rejected") {
        t.match(outcome.reason, { code: "40001" });
        await Promise.all(rivals.slice(at, at + 1).map(insert));
      }
    }
    t.equal((await rivals[0]?.query("select from shares join projects on id = project"))?.rowCount, 2);
  });
});
