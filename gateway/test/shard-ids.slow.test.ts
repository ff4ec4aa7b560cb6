// needs: postgres
/** Tables as ORMs make them: foreign keys on ids, and statements that name a row by its id. */

import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { RowShards } from "../src/shards/routing/row-shards.ts";
import { randomJoin } from "./lib/random-joins.ts";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

const schema = `
  create table plans (id int primary key, name text);
  create table projects (id int primary key, org int not null, plan int references plans, name text);
  create table tasks (id int primary key, org int not null, title text, hits int not null default 0,
    project int constraint of_project references projects on delete cascade on update cascade,
    parent int constraint of_parent references tasks on delete set null);
  create table notes (id int primary key, org int not null, task int constraint of_task references tasks deferrable initially deferred)`;

/** Ids end with their key. */
const rows = `
  insert into plans values (1, 'free');
  insert into projects select n, n, 1, 'p' || n from generate_series(1, 9) n;
  insert into tasks select 10 + n, n, 't' || n, 0, n from generate_series(1, 9) n;
  insert into tasks select 20 + n, n, 'u' || n, 0, n, 10 + n from generate_series(1, 9) n;
  insert into notes select n, n, 10 + n from generate_series(1, 9) n`;

const orgs = [1, 2, 3, 4, 5, 6];

test("tables with ids", async (t) => {
  const { same, errorsOf, client, onEach } = await startTwins(t, {
    settings: ["quorate.auto_far_keys = off"],
  });
  await same(t, [schema]);
  const placing = ["projects", "tasks", "notes"].map((table) => `quorate.shard_table('${table}', 'org')`);
  t.equal(await errorsOf(`select quorate.reference_table('plans'), ${placing}`), "");
  await same(t, [rows]);
  const app = await client();
  t.teardown(() => app.end());
  const explained = async (sql: string): Promise<string> =>
    (await app.query({ text: sql, rowMode: "array" })).rows.join("\n");
  const places = await Promise.all(
    orgs.map((org) => explained(`explain (shards) select from tasks where org = ${org}`)),
  );
  const [apart = 0, beside = 0] = [false, true].map((shares) =>
    orgs.find((org) => org > 2 && (places[org - 1]?.split("\n")[0] === places[1]?.split("\n")[0]) === shares),
  );
  t.ok(apart > 0 && beside > 0, "key 2 shares its shard with one key, and not with another");

  await t.test("random joins; QUORATE_STATEMENTS says how many", async (t) => {
    const random = new Random(1);
    await same(
      t,
      Array.from({ length: Number(process.env["QUORATE_STATEMENTS"] ?? 60) }, () => randomJoin(random)),
    );
  });

  await t.test("a total under one id needs only the shard of that id", async (t) => {
    const total = "select count(*), sum(hits), min(title) from tasks where project = $1";
    const levels = ["read committed", "repeatable read", "serializable"];
    for (const id of ["1", "2", "3", "5", "99", null]) {
      await same(t, [
        bound(total, id),
        `/* first */ select count(*) from tasks where project = ${id} and hits > 0; -- last`,
        `select count(*) from tasks t join projects p on p.id = t.project where p.id = ${id} -- last`,
        `(select count(*) from tasks where project = ${id})`,
        `select count(*) from tasks where project = ${id} for read only`,
        ...levels.flatMap((level) => [`begin isolation level ${level}`, bound(total, id), "commit"]),
      ]);
    }
    await same(t, ["select 1 / count(*) from tasks where project = 5"]);
    await same(t, ["  select sum(title) from tasks where project = 5"], 1);
    const requests = t.capture(ShardSession.prototype, "request", ShardSession.prototype.request);
    await same(t, [bound(total, "1"), bound(total, "2"), bound(total, "3")]);
    requests.restore();
    t.equal(requests().length, 3, "one request for each, once its shard is known");

    // A miss asks all shards, and each sends a row. The first of those says nothing about the id's shard.
    const hints = t.capture(RowShards.prototype, "set", RowShards.prototype.set);
    await same(t, [bound(total, "98")]);
    t.same(hints(), [], "no shard is remembered for an id without rows");
    await same(t, [bound(total, "2")]);
    t.equal(hints().length, 1, "control");
  });

  await t.test("a reference to another key fails alike on the same shard and on another", async (t) => {
    const violates = (constraint: string, message = /^insert or update on table/) => ({
      code: "23503",
      constraint,
      message,
    });
    for (const org of [apart, beside]) {
      const detail = 'Key (project)=(2) is not present in table "projects".';
      await t.rejects(app.query(`insert into tasks (id, org, project) values (90, ${org}, 2)`), {
        ...violates("of_project"),
        detail,
      });
      await t.rejects(
        app.query(`update tasks set parent = 12 where id = ${20 + org}`),
        violates("of_parent"),
      );
      await app.query(`begin; insert into notes values (90, ${org}, 12)`);
      await t.rejects(app.query("commit"), violates("of_task"), "at the commit");
      await t.rejects(
        app.query(`begin; set constraints of_task immediate; update notes set task = 12 where id = ${org}`),
        violates("of_task"),
      );
      await app.query("rollback");
      await app.query(
        `begin; delete from tasks where id = 12; insert into tasks (id, org) values (12, ${org})`,
      );
      await t.rejects(
        app.query("commit"),
        violates("of_task", /^update or delete on table "tasks"/),
        "a parent is replaced",
      );
      await t.rejects(app.query(`update projects set org = ${org} where id = 2`), {
        code: "23503",
        constraint: "of_project",
      });

      await app.query(`alter table notes add project int; update notes set project = 2 where id = ${org}`);
      const adding = "alter table notes add constraint later foreign key (project) references projects";
      await t.rejects(app.query(adding), violates("later"), "old rows");
      await app.query(`${adding} not valid`);
      t.match(
        await explained("explain (shards) select from notes where project = 2"),
        "Runs pieces",
        "it isn't trusted yet",
      );
      await t.rejects(app.query("alter table notes validate constraint later"), violates("later"));
      await app.query("update notes set project = org");
      await app.query("alter table notes validate constraint later");
      t.match(await explained("explain (shards) select from notes where project = 2"), "likeliest");
      await app.query("alter table notes drop project");
    }
    for (const table of ["projects", "notes"]) {
      const rekeying = `alter table ${table} alter org type int using case org when 2 then ${beside} else org end`;
      await t.rejects(app.query(rekeying), { code: "23503" }, rekeying);
    }
    await same(t, [
      "begin; alter table notes add foreign key (org) references projects",
      "select n.id, p.id from notes n join projects p on p.id = n.org order by 1",
      "rollback",
    ]);
  });

  await t.test("the triggers follow their foreign keys, and no tool sees them", async (t) => {
    await same(t, [
      "begin; update notes set task = task, org = org; update notes set task = null where id = 9; alter table notes add x int; commit",
      "alter table tasks alter id type bigint, alter org type bigint",
      "alter table tasks rename project to plan; alter table projects rename to works",
      "insert into tasks (id, org, plan) values (92, 2, 2)",
      "alter table tasks rename plan to project; alter table works rename to projects",
      "alter table tasks alter constraint of_parent deferrable initially deferred",
      `begin; update tasks set parent = 12 where id = ${20 + beside}; update tasks set parent = null where id = ${20 + beside}; commit`,
      "select count(*) from pg_trigger where not tgisinternal",
      "select conname from pg_constraint where contype in ('f', 't') and connamespace = 'public'::regnamespace order by 1",
    ]);
    t.match(await errorsOf(`insert into tasks (id, org, project) values (90, ${beside}, 2)`), "23503");
    await same(t, [
      "create table parts (id int primary key, org int not null) partition by range (id)",
      "create table low partition of parts for values from (0) to (10)",
      "create table uses (org int not null, part int references parts, n int) partition by list (n)",
    ]);
    await app.query("select quorate.shard_table('parts', 'org'), quorate.shard_table('uses', 'org')");
    await same(t, [
      "create table high partition of parts for values from (10) to (20); create table rest partition of uses default",
      "insert into parts values (2, 2), (12, 2); insert into uses values (2, 12)",
    ]);
    t.match(await errorsOf(`insert into uses values (${beside}, 2)`), "23503", "partitions");
    const replacing = `with gone as (delete from parts where org = 2 and id = 12 returning id) insert into parts select id, ${beside} from gone`;
    t.match(await errorsOf(replacing), "23503");
    await same(t, ["alter table uses detach partition rest", "drop table uses, rest, parts"]);
  });

  await t.test("what ORMs send", async (t) => {
    // The third time it takes the fast path.
    for (let round = 0; round < 3; round++) {
      await same(t, [
        ...orgs.map((org) => `select tasks.* from tasks where id = ${10 + org} limit 21`),
        ...orgs.map((org) => bound("select title from tasks where project = $1 order by id", `${org}`)),
        ...orgs.map((org) =>
          bound("update tasks set hits = hits + 1 where id = $1 returning hits", `${20 + org}`),
        ),
        ...orgs.map(
          (org) => `update tasks set org = ${org}, title = 'saved', project = ${org} where id = ${10 + org}`,
        ),
        bound("select title from tasks where project = $1 order by id", "99"),
        bound("update tasks set hits = hits + 1 where id = $1 returning hits", "99"),
        "update tasks set org = 1, title = 'saved', project = 1 where id = 99",
        ...orgs.flatMap((org) => [
          "begin",
          bound(
            "select * from projects p join plans on plans.id = p.plan where p.id = $1 limit 1 for update",
            `${org}`,
          ),
          bound("update tasks set hits = hits + 1 where id = $1 returning hits", `${21 + org}`),
          "select * from tasks where id = 99 limit 1 for update",
          "commit",
        ]),
      ]);
    }
    await same(t, [
      "select p.*, count(t.id) from projects p left join tasks t on t.project = p.id group by p.id order by p.id",
      "select parent, count(*) from tasks group by parent order by 1",
      "select t.id, n.id from tasks t full join notes n on n.task = t.id order by 1, 2",
      "select p.id, t.id from projects p join tasks t on t.id = p.id + 11 or t.hits = p.id order by 1, 2",
      "select p.id, n.task from projects p join notes n on n.id = p.id order by 1",
      "select count(*) from tasks where id = 13; select count(*) from tasks where id = 14",
      [
        wire.parse("", "select id from tasks where id = 13 limit 1 for update"),
        wire.bind("named", "", []),
        wire.execute("named"),
        wire.sync(),
      ],
      "update projects set id = 108 where id = 8; delete from notes where id = 7; delete from projects where id = 7",
      "delete from notes where id = 6; delete from tasks where id = 16; select * from tasks order by id",
    ]);
    const joined = await explained(
      "explain select p.*, count(t.id) from projects p left join tasks t on t.project = p.id group by p.id",
    );
    t.same(joined.match(/Staged as \w+/g), ["Staged as piece1"], "each shard joins its own rows");
  });

  await t.test("one row of a partial or expression index is locked, and so is the next job", async (t) => {
    await same(t, [
      `create table keys (id int primary key, org int not null, token varchar(9), handle varchar(9), revoked bool, gone date);
       create unique index on keys (token) where not revoked; create unique index on keys (lower(handle)) where gone is null`,
    ]);
    t.equal(await errorsOf("select quorate.shard_table('keys', 'org')"), "");
    const next = "select id from tasks where project = $1 order by id limit 1 for update skip locked";
    await same(t, [
      "insert into keys select n, n, 't' || n / 2, 'H' || n, n % 2 = 0 from generate_series(1, 12) n",
      "select id from keys where revoked = false and token = 't2' order by id limit 1 for update",
      bound("select id from keys where id = $1 + null::int limit 1 for update", "1"),
      ...[1, 2, 3, 4, 5, 99].flatMap((n) => [
        bound("select id from keys where token = $1 and not revoked limit 1 for update", `t${n}`),
        bound(
          "select id from keys where lower(handle) = lower($1) and gone is null limit 1 for update",
          `H${n}`,
        ),
        bound(`update tasks set hits = 7 where id = (${next}) returning id`, `${n}`),
        bound(
          `with j as (${next}) update tasks t set hits = 8 from j where t.id = j.id returning t.id`,
          `${n}`,
        ),
      ]),
    ]);
    for (const condition of [
      "token = 't1'",
      "lower(handle) = 'h1'",
      "upper(handle) = 'H1' and gone is null",
    ]) {
      await same(t, [`select id from keys where ${condition} order by id limit 1 for update`]);
    }
    await same(t, ["drop table keys"]);
  });

  await t.test("a row that is known is asked for on one shard", async (t) => {
    const shardsAsked = async (sql: string): Promise<number> => {
      await app.query("begin");
      await app.query(sql);
      const open = await onEach("select count(*)::int from pg_locks where relation = 'tasks'::regclass");
      await app.query("rollback");
      return open.filter((count) => count !== 0).length;
    };
    for (const sql of ["select from tasks where id = ", "update tasks set hits = 0 where id = "]) {
      t.same(
        [
          await shardsAsked(`${sql}12`),
          await shardsAsked(`${sql}${10 + apart}`),
          await shardsAsked(`${sql}99`),
        ],
        [1, 1, 3],
        sql,
      );
    }
  });

  await t.test("a wrong guess changes no answer", async (t) => {
    const move = (org: number) =>
      `delete from tasks where id = 50; insert into tasks (id, org) values (50, ${org})`;
    await same(t, [
      ...orgs.flatMap((org) => [move(org), bound("select org from tasks where id = $1", "50")]),
      ...orgs.flatMap((org) => [move(org), bound("update tasks set hits = 1 where id = $1", "50")]),
      ...["repeatable read", "serializable"].flatMap((level) =>
        orgs.flatMap((org) => [
          move(org),
          `begin isolation level ${level}`,
          "select org from tasks where id = 50",
          "update tasks set hits = 2 where id = 50",
          "commit",
        ]),
      ),
      `create function spare() returns trigger language plpgsql as $$begin raise notice 'spared'; return null; end$$;
       create trigger spare before delete on tasks for each row execute function spare()`,
      ...[1, 2, 3].flatMap(() => ["select from tasks where id = 50", "delete from tasks where id = 50"]),
      "drop trigger spare on tasks",
    ]);
    const other = await client();
    t.teardown(() => other.end());
    await other.query(move(2));
    await app.query("begin isolation level repeatable read; select from tasks where id = 11");
    await other.query(`${move(apart)}; select from tasks where id = 50`);
    t.same(
      (await app.query("select org from tasks where id = 50")).rows,
      [{ org: "2" }],
      "an older snapshot",
    );
    await app.query("commit");
  });
});

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("a write of one key may make calls, although it doesn't name that key", async (t) => {
  const { same, errorsOf, client, servers } = await startTwins(t);
  await same(t, [
    `create table orgs (id int primary key, writes int not null default 0); create table log (id serial, what text);
     create table projects (id int primary key, org int not null, slug varchar unique, n int default 0);
     create table tasks (id int primary key, project int not null references projects deferrable, n int default 0)`,
  ]);
  const placing = "quorate.shard_table('projects', 'org'), quorate.shard_table('tasks', 'project')";
  t.equal(await errorsOf(`select quorate.reference_table('orgs'), ${placing}`), "");
  await same(t, [
    `insert into orgs values (1), (2), (4); insert into projects select id, id, 'p' || id from orgs;
     insert into tasks select id + 10, id from projects;
     create function note() returns trigger language plpgsql as $$ declare own int; begin
       insert into log (what) values (tg_table_name || ' ' || tg_op) returning id into own;
       update orgs set writes = writes + 1 where id = 1; raise notice 'noted %', own > 0; return null; end $$;
     create trigger note after insert or update on projects for each row execute function note();
     create trigger note after insert or update or delete on tasks for each statement execute function note()`,
  ]);
  const shown = (write: string): string => `with m as (${write} returning *) select json_agg(m) from m`;
  const fromJson = (table: string, column: string): string =>
    shown(`insert into ${table} (id, ${column}) select * from json_to_recordset($1) r (id int, k int)`);
  const state = [
    "select what from log order by id",
    ...["orgs", "projects", "tasks"].map((table) => `select * from ${table} order by id`),
  ];

  await t.test("by an id, under a statement trigger or in WITH", async (t) => {
    await same(t, [
      "prepare bump (bigint) as update tasks set n = n + 1 where id = $1",
      ...["2", "4", "1", "9"].flatMap((id) => [
        `update tasks set n = n + 1 where id = 1${id}`,
        `execute bump (1${id})`,
        `update tasks set n = 0 where project = ${id} and n < 0`,
        bound(shown("update projects set n = n + 1 where slug = $1"), `p${id}`),
      ]),
      "execute bump (null)",
      "create view todo (number, n) as select id, n from tasks; update todo set n = 4 where number = 12",
      "delete from tasks where id = 99999999999",
      "do $$ begin update tasks set n = 5 where id = 14; update tasks set n = 5 where id = 19; end $$",
      ...["repeatable read", "serializable"].map(
        (level) => `begin isolation level ${level}; update tasks set n = 6 where id = 12;
          ${shown("update projects set n = 6 where id = 4")}; delete from tasks where id = 19; commit`,
      ),
      ...state,
    ]);
  });

  await t.test("if the write of one key first reads other shards", (t) =>
    same(t, [
      `begin; create function total() returns trigger language plpgsql as $$ begin
         new.n := new.n + (select sum(n + org) from projects where id > 0); return new; end $$;
       create trigger total before insert or update on projects for each row execute function total()`,
      ...[1, 2, 4].flatMap((org) => [
        `update projects set n = (select count(*) from tasks) where org = ${org} returning *`,
        `update projects p set n = t.id from tasks t where t.id = 12 and p.org = ${org} returning p.*`,
        `insert into projects (id, org, n) select id + 100 * ${org}, ${org}, n from tasks order by id`,
      ]),
      ...state,
      "rollback",
    ]),
  );

  await t.test("by the key or the parent that new rows get from a value", async (t) => {
    await same(t, [
      ...[2, 4, 1].flatMap((k) => [
        bound(fromJson("projects", "org"), JSON.stringify([20, 30].map((id) => ({ id: id + k, k })))),
        bound(
          fromJson("tasks", "project"),
          JSON.stringify([20, 30].map((id) => ({ id: id + k, k: id + k }))),
        ),
      ]),
      bound(fromJson("tasks", "project"), "[]"),
      "with a as (delete from tasks where project = 22) delete from projects where id = 22",
      ...state,
    ]);
    const ofTwoKeys = bound(fromJson("projects", "org"), '[{"id": 40, "k": 2}, {"id": 41, "k": 4}]');
    // Row triggers take turns and may then make calls, so the control needs a statement trigger that reads its table.
    const early = `create function early() returns trigger language plpgsql as 'begin perform from projects; return null; end';
      create trigger early before insert on projects execute function early()`;
    await same(t, ["begin", "savepoint s"]);
    t.equal(await errorsOf(ofTwoKeys), "");
    await same(t, ["rollback to s", early, bound(fromJson("projects", "org"), '[{"id": 42, "k": 2}]')]);
    t.match(await errorsOf(ofTwoKeys), /C0A000.*other shards' rows/, "control: rows of two keys");
    await same(t, ["rollback"]);
  });

  await t.test("rows whose parent is gone are found, and a failed try leaves no order behind", async (t) => {
    await same(
      t,
      [
        "begin; set constraints all deferred; delete from projects where id = 4",
        "update tasks set n = 7 where project = 4",
        "rollback",
        "begin; savepoint own",
        "update tasks set n = 1 / 0 where id = 12",
        "rollback to own",
        ...[1, 2, 4].map((org) => `update projects set n = 8 where org = ${org} and id = ${org}`),
        "commit",
        ...state,
      ],
      1,
    );
  });

  await t.test("a miss doesn't take back what the statement has done before", async (t) => {
    await same(t, [
      "create function noted() returns int language sql as $$ insert into log (what) values ('argument') returning 3 $$",
      "prepare tried (int, int) as update tasks set n = $1 where id = $2",
      "prepare plain (int, int) as select n + $1 from projects where id = $2",
      "execute tried (noted(), 34)",
      "execute tried (noted(), 19)",
      "begin isolation level repeatable read; execute plain (noted(), 4); commit",
      `begin; create function pg_temp.nine() returns int language plpgsql as 'begin return 9; end';
       update tasks set n = pg_temp.nine() where id = 32 returning n; rollback`,
      ...state,
    ]);
  });

  await t.test("rows whose parent has appeared on another shard are found", async (t) => {
    const [app, other] = [await client(), await client()];
    t.teardown(() => Promise.all([app.end(), other.end()]));
    await app.query(`create table guests (org int not null, project int references projects deferrable initially deferred);
      select quorate.shard_table('guests', 'org');
      create function idle() returns trigger language plpgsql as 'begin return null; end';
      create trigger idle after delete on guests for each statement execute function idle()`);
    for (const [project, more] of [
      [8, 0],
      [9, 1],
    ] as const) {
      await app.query(`begin; insert into guests values (4, ${project})`);
      await other.query(`insert into projects (id, org) values (${project}, 1)`);
      await (more > 0 && other.query(`insert into guests values (1, ${project})`));
      t.equal((await app.query(`delete from guests where project = ${project}`)).rowCount, 1 + more);
      await app.query("rollback");
    }
  });

  await t.test("a trigger may still choose another key for a row that the statement joins", async (t) => {
    await same(t, [
      `create table marks (id int primary key, org int not null)`,
      `create function adopt() returns trigger language plpgsql as $$ begin new.org := 4; return new; end $$`,
      "create function returned(m marks) returns marks language sql immutable as 'select m.id, 2'",
      "create function send_back() returns trigger language plpgsql as 'begin return returned(new); end'",
    ]);
    t.equal(await errorsOf("select quorate.shard_table('marks', 'org')"), "");
    const joined =
      "with m as (update marks set id = 1 where id = 1 returning org) select p.id from m join projects p using (org) order by 1";
    await same(t, [
      "insert into marks values (1, 2); create trigger adopt before update on marks for each row execute function adopt()",
      joined,
      "create or replace trigger adopt before update on marks for each row execute function send_back()",
      joined,
    ]);
  });

  await t.test("a row that moves to a shard that has been tried is found", async (t) => {
    const [app, mover, last] = [await client(), await client(), servers[2]];
    t.teardown(() => Promise.all([app.end(), mover.end()]));
    await app.query("create table gate (); select quorate.reference_table('gate')");
    await app.query("update tasks set project = 4 where id = 11"); // the gateway remembers s1
    const holder = await last?.connect("", "app");
    await holder?.query("begin; lock table gate");
    const written = app.query(
      "update tasks set n = 70 + (select count(*) from gate) where id = 11 returning project, n",
    );
    await last?.untilValue("select count(*) from pg_locks where not granted", "1");
    await mover.query("update tasks set project = 1 where id = 11");
    await holder?.query("rollback");
    t.same((await written).rows, [{ project: "1", n: "70" }]);
  });
});
