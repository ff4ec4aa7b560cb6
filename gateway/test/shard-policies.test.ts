// needs: postgres
/** Statements that row-level security routes, and writes through views. One plain server is the oracle. */
import { type Test, test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

const setting = "nullif(current_setting('app.tenant', true), '')::int";

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("policies and views", async (t) => {
  const { same, errorsOf, client, servers } = await startTwins(t);
  const app = await client();
  t.teardown(() => app.end());
  const place = async (t: Test, ...calls: string[]) =>
    t.equal(await errorsOf(`select ${calls.map((call) => `quorate.${call}`)}`), "");
  /** The first line of EXPLAIN (SHARDS) after these commands. */
  const where = async (before: string, sql: string): Promise<string> => {
    await app.query(`begin; ${before}`);
    const { rows } = await app.query(`explain (shards) ${sql}`).finally(() => app.query("rollback"));
    return rows[0]["QUERY PLAN"];
  };
  const asTenant = "set local role clerk; set local app.tenant = 2";
  const [onS2, wide] = [/^Runs on s2$/, /s1, s2, s3/];

  await app.query("create role clerk login; create role boss; grant clerk, boss to app with inherit false");
  await same(t, [
    `alter default privileges grant all on tables to clerk, boss; alter default privileges grant all on sequences to clerk, boss;
      create table users (id int primary key, logins int default 0); create table notes (what text);
      create table members (org int not null, person int not null);
      create table docs (id int primary key, org int not null default ${setting}, name text);
      create table pages (id int primary key, doc int not null references docs, words text)`,
  ]);
  await place(
    t,
    "reference_table('users')",
    "shard_table('members', 'org')",
    "shard_table('docs', 'org')",
    "shard_table('pages', 'doc')",
  );
  await same(t, [
    "insert into users values (1), (2); insert into notes values ('note')",
    "insert into members values (1, 1), (2, 1), (4, 2)",
    "insert into docs select n, (array[1, 2, 4])[n % 3 + 1], 'd' || n from generate_series(1, 9) n",
    "insert into pages select id, id, name from docs",
    `alter table docs enable row level security; alter table pages enable row level security;
      create policy own on docs using (org = ${setting});
      create policy by_doc on pages using (exists (select from docs d where d.id = doc))`,
  ]);
  const all = "select id from docs order by id";
  const first = "select id from docs order by id limit 1 for update skip locked";

  await t.test("a tenant's statements may use all of PostgreSQL", async (t) => {
    for (const sql of [
      all,
      "table pages",
      "delete from docs",
      "insert into docs (id) values (0)",
      "insert into pages values (0, 1)",
    ]) {
      t.match(await where(asTenant, sql), onS2, sql);
    }
    await same(t, ["set role clerk", all]);
    for (const tenant of [1, 2, 4]) {
      await same(t, [
        `set app.tenant = ${tenant}`,
        first,
        "begin isolation level serializable",
        "select count(*), count(distinct d.ctid) from docs d join pages p on p.doc = d.id",
        `insert into docs (id, name) values (${tenant}0, 'new') returning org`,
        `insert into pages values (${tenant}0, ${tenant}0)`,
        `update docs set name = 'taken' where id = (${first}) returning id`,
        "select from docs where id = 99",
        "commit",
        bound("select id, ctid is null from docs where id > $1 order by id", "3"),
        `copy (${first}) to stdout`,
        `select id from docs where id in (${Array.from({ length: 4_000 }, (_, n) => n)}) and ctid is not null order by id`,
      ]);
    }
    await same(
      t,
      [
        "insert into docs values (50, 1 + 0)",
        "insert into pages values (50, 1)",
        "reset app.tenant; reset role",
      ],
      2,
    );
  });

  await t.test("so may those whose tenant comes from a function that claims to be immutable", async (t) => {
    await same(t, [
      `create function claimed() returns int immutable language plpgsql as $$ begin return ${setting}; end $$;
        alter policy own on docs using (org = claimed())`,
      "set role clerk",
      ...[1, 2, 4, 2].flatMap((tenant) => [`set app.tenant = ${tenant}`, bound(all), bound(first)]),
      "reset app.tenant; reset role",
      `alter policy own on docs using (org = ${setting})`,
    ]);
  });

  await t.test("the key follows the setting", async (t) => {
    await same(t, [
      `create function become(tenant int) returns text language plpgsql as $$ begin return set_config('app.tenant', tenant::text, true); end $$;
        create function note() returns text stable language plpgsql as $$ begin return (table notes); end $$`,
      `set role clerk; prepare own as ${first}`,
      [wire.parse("own2", first), wire.sync()],
      "begin",
      ...[2, 4, 1].flatMap((tenant) => [
        bound("select set_config('app.tenant', $1, true)", String(tenant)),
        "execute own",
        [wire.bind("", "own2", []), wire.execute(""), wire.sync()],
      ]),
      ...[
        "savepoint a",
        "set local app.tenant = 2",
        all,
        "rollback to a",
        all,
        "select become(4)",
        all,
        "select become(2)",
        all,
      ],
      ...["commit", all, "set app.tenant = 2", all],
      // A function that reads a single table, and REPEATABLE READ with a second place, worked before policies routed.
      "select note(), id from docs order by id",
      `begin isolation level repeatable read; ${all}; table notes; commit`,
      "select set_config('app.tenant', (select max(org)::text from members where person = 2), false)",
      first,
      "begin; select set_config('app.tenant', org::text, true) from members where org = 2",
      `${first}; table notes; select current_setting('app.tenant'), what from notes; commit`,
      "reset app.tenant; reset role",
    ]);
    for (const server of servers) {
      await server.sql("alter role clerk set app.tenant = 4");
    }
    for (const [options, id] of [
      ["", 2],
      ["-c app.tenant=2", 1],
    ] as const) {
      const clerk = await client({ user: "clerk", options });
      t.same((await clerk.query(first)).rows, [{ id }], options || "the role's default");
      await clerk.end();
    }
  });

  await t.test("only the policies that apply count", async (t) => {
    const cases: [string, string, RegExp, string?][] = [
      ["", "reset role", wide],
      ["alter table docs force row level security", "reset role", onS2],
      ["create policy more on docs using (name = 'd2')", "", wide],
      ["create policy more on docs to boss using (true)", "", onS2],
      ["create policy more on docs to boss using (true)", "set local role boss", wide],
      ["create policy more on docs as restrictive using (id > 1)", "", onS2],
      ["create policy more on docs for select using (true)", "", wide],
      [
        "create policy more on docs for select using (true)",
        "",
        onS2,
        "update docs set name = name returning id",
      ],
      ["create policy more on docs using (current_setting('app.admin', true) = 'on')", "", onS2],
      [
        "create policy more on docs using (current_setting('app.admin', true) = 'on')",
        "set local app.admin = on",
        wide,
      ],
      ["alter policy own on docs using (org::text = (select current_setting('app.tenant')))", "", onS2],
      [
        "alter policy own on docs using (org = (current_setting('app.jwt')::json->>'org')::int)",
        `set local app.jwt = '{"org": 2}'`,
        onS2,
      ],
      [
        `create function tenant() returns int language sql as $$ select ${setting} $$; alter policy own on docs using (org = tenant())`,
        "",
        onS2,
      ],
      [`alter policy own on docs using (org = ${setting} + (random() * 0)::int)`, "", wide],
      ["create view every as table docs", "", wide, "select id from every order by id"],
      [
        "create view every as table docs",
        "",
        wide,
        "select id from every union all select id from docs order by id",
      ],
      ["create view mine with (security_invoker) as table docs", "", onS2, "select id from mine order by id"],
      [
        "alter policy own on docs using (org in (select org from members where person = (select 1)))",
        "",
        wide,
      ],
      [
        `alter policy own on docs using (org in (select org from members m where m.org = ${setting} and person = 1))`,
        "",
        onS2,
      ],
      [
        "alter policy by_doc on pages using (doc in (select id from docs) or id = 2)",
        "",
        wide,
        "select id from pages order by id",
      ],
      [
        "alter policy by_doc on pages using (not exists (select from docs where docs.id = doc))",
        "",
        wide,
        "select id from pages order by id",
      ],
      ["alter table docs disable row level security", "", wide, "select id from pages order by id"],
    ];
    for (const [change, session, expected, sql = all] of cases) {
      const before = `${change}; ${asTenant}; ${session}`;
      t.match(await where(before, sql), expected, before);
      await same(t, [
        `begin; ${before}`,
        sql.startsWith("update") ? `with u as (${sql}) select * from u order by id` : sql,
        "rollback",
      ]);
    }
    for (const policy of [
      "on docs using (exists (select from members where person = id))",
      "on users using (id in (select person from members))",
    ]) {
      t.match(await errorsOf(`create policy far ${policy}`), /0A000/, policy);
    }
    t.match(
      await errorsOf(
        `begin; create policy far on docs using (exists (select from members)); ${asTenant}; ${all}`,
      ),
      /0A000/,
    );
    await errorsOf("rollback");
  });

  await t.test("a shard checks what the gateway remembers", async (t) => {
    await same(t, ["set role clerk; set app.tenant = 2", all, all]);
    // The gateway doesn't hear of these changes.
    for (const attribute of ["bypassrls", "nobypassrls"]) {
      for (const server of servers) {
        await server.sql(`alter role clerk ${attribute}`);
      }
      await same(t, [all]);
    }
    const update = "update docs set name = name where name = 'nothing' or become(4) is null";
    t.match(
      await errorsOf(`begin; ${first}; ${update}`),
      /40001/,
      "a statement that changes its key gives no partial result",
    );
    await errorsOf("rollback");
    await same(t, [update, "reset role; reset app.tenant"]);
  });

  await t.test("functions that need home keep their route", async (t) => {
    await same(t, [
      `create function from_home() returns int language plpgsql as $$ begin return (select 2 from notes); end $$;
        create function sign_up() returns trigger language plpgsql as $$ begin perform become(new.org); return new; end $$;
        create table tasks (org int not null default from_home()); create table orgs (org int not null)`,
    ]);
    await place(t, "shard_table('tasks', 'org')", "shard_table('orgs', 'org')");
    await same(t, [
      `alter table tasks enable row level security; create policy own on tasks using (org = ${setting});
        alter table orgs enable row level security; create policy own on orgs using (org = ${setting});
        create trigger sign_up before insert on orgs for each row execute function sign_up()`,
      `begin; ${asTenant}`,
      "insert into tasks default values returning org",
      "update docs set name = (select max(words) || from_home() from pages)",
      "select id, name from docs order by id",
      "rollback",
      "set role clerk",
      ...[1, 2, 4].map((org) => `insert into orgs values (${org} + 0) returning org`),
      "reset role",
    ]);
  });

  await t.test("a transaction changes its tenant and its role", async (t) => {
    await same(t, [
      "create function count_all() returns bigint security definer language sql as 'select count(*) from docs'",
      ...[1, 2, 4].flatMap((tenant) => [
        `begin isolation level repeatable read; set local role clerk; set local app.tenant = ${tenant}`,
        ...[all, "table notes", "set local app.tenant = 1", all, "reset role", all, "commit"],
        `begin isolation level serializable; set local role clerk; set local app.tenant = ${tenant}`,
        ...[first, "commit"],
      ]),
      ...[`begin; ${asTenant}`, all],
      "select set_config('app.tenant', (select max(org)::text from members), true)",
      ...[all, "commit"],
      "create view chosen as select set_config('app.tenant', org::text, true) from members where org = 2",
    ]);
    await same(t, [`${asTenant}; select count_all(), count(*) from docs`]);
    // The other shards would keep the earlier tenant.
    for (const sql of [
      "table chosen",
      "copy (select set_config('app.tenant', org::text, true) from members where org = 2) to stdout",
      "insert into notes select set_config('app.tenant', org::text, true) from members where org = 2 order by 1",
    ]) {
      t.match(await errorsOf(sql), /0A000/, sql);
    }
  });

  await t.test("a policy stays on its shard when its tables change", async (t) => {
    await same(t, [
      `create table later (k int not null); create view lower as select k from later;
        create policy known on notes using (exists (select from lower))`,
    ]);
    for (const sql of [
      "select quorate.shard_table('later', 'k')",
      "create or replace view lower as select org as k from members",
    ]) {
      t.match(await errorsOf(sql), /policy "known"/, sql);
    }
    await same(t, ["drop policy known on notes"]);
  });

  await t.test("a security barrier doesn't take one shard's rows for all", async (t) => {
    await same(t, [
      `create view near with (security_barrier) as select * from docs d where exists (select from members m where m.org = d.org and person = 2);
        create view far with (security_barrier) as select * from docs where id in (select person from members);
        create view open as select * from docs where id in (select person from members)`,
      "update near set name = name",
      "update open set name = name",
    ]);
    for (const sql of ["update far set name = name", "delete from far where org = 4"]) {
      t.match(await errorsOf(sql), /0A000/, sql);
    }
  });

  await t.test("writes through simple views", async (t) => {
    const shown =
      "select * from docs order by id; select * from pages order by id; select * from users order by id";
    await same(
      t,
      [
        `create view named as select name as title, org as tenant, id, upper(name) from docs where name is not null;
        create view short with (security_invoker) as select id, tenant, title from named where length(title) < 4 with cascaded check option;
        create view staffed as select * from docs d where exists (select from members m where m.org = d.org and person = 1) with check option;
        create view leaves as select doc, id from pages; create view people as select id, logins as n from users;
        alter view short alter title set default 'x'`,
        "update named set title = 'a' where tenant = 2 and id = 1 returning *",
        "update named set title = 'b' where id = 2 returning upper",
        "update short set title = title || '!' where length(title) = 2",
        "insert into short (id, tenant) values (101, 4), (102, 1), (103, 2) returning *",
        "insert into named (tenant, id, title) select org, 110 + org, 'c' from members",
        "insert into short values (101, 4, 'y'), (104, 2, 'z') on conflict (id) do update set title = excluded.title returning *",
        "insert into leaves values (101, 101), (102, 102), (103, 103)",
        "delete from leaves where doc in (select id from docs where name = 'y')",
        "merge into short s using (values (2, 103), (1, 105)) v (k, id) on (s.tenant, s.id) = (v.k, v.id) when matched then update set title = 'm' when not matched then insert values (v.id, v.k)",
        "insert into staffed values (106, 2, 'ok'); update staffed set name = name",
        "insert into people values (3, 1); update people set n = n + 1",
        "update people set n = n + 1 + (random() * 0)::int where id = 3",
        "insert into short values (107, 2, 'too long')",
        "update short set title = 'too long' where tenant = 4",
        "insert into staffed values (108, 4, 'no')",
        shown,
      ],
      3,
    );
  });

  await t.test("the functions of policies may read other shards", async (t) => {
    const person = "current_setting('app.person')::int";
    await same(t, [
      `create table boards (id int primary key, org int not null, n int default 0); create table admins (person int);
        insert into admins values (7);
        create function my_orgs() returns setof int stable security definer language sql
          as $$ select org from members where person = ${person} $$;
        create function is_admin() returns bool language plpgsql as $$ begin return ${person} in (table admins); end $$`,
    ]);
    await place(t, "shard_table('boards', 'org')");
    const boards = "select id from boards order by id";
    await same(t, [
      `insert into boards values (1, 1), (2, 2), (4, 4); alter table boards enable row level security;
        create policy mine on boards using (org in (select my_orgs()))`,
      "set role clerk; set app.person = 1",
      boards,
      "select id > 0 from boards",
      bound("select count(*) from boards where org in ($1, $2)", "2", "4"),
      "select sum(length(text)) from (select repeat(id::text, 700000) as text from boards order by id offset 0) wide",
      ...[2, 4, 9].flatMap((id) => [
        `select n from boards where id = ${id}`,
        `update boards set n = 1 where id = ${id}`,
        `with m as (update boards set n = 2 where id = ${id} returning *) table m`,
      ]),
      `begin; insert into members values (4, 1); ${boards} for update; declare own cursor for ${boards}; fetch all own; rollback`,
      `begin isolation level repeatable read; ${boards}; commit`,
      "reset role; create policy admins on boards using (is_admin()); set role clerk",
      boards,
      "set app.person = 7",
      boards,
      "reset role",
    ]);
  });

  await t.test("views with triggers and rules", async (t) => {
    await same(t, [
      `create view texts as select d.org, d.id, p.words from docs d join pages p on p.doc = d.id;
        create function write_text() returns trigger language plpgsql as $$ begin
          if tg_op = 'INSERT' then insert into docs values (new.id, new.org); insert into pages values (new.id, new.id, new.words);
          else update pages set words = new.words where doc = old.id; end if; return new; end $$;
        create trigger write instead of insert or update on texts for each row execute function write_text();
        create rule forget as on delete to texts do instead delete from pages where doc = old.id`,
    ]);
    await place(t, "shard_function('write_text()', null)");
    for (const org of [1, 2, 4]) {
      await same(t, [
        `insert into texts values (${org}, 20${org}, 'a') returning *`,
        bound("update texts set words = words || $2 where org = $1 and id > 100", String(org), "!"),
        `delete from texts where org = ${org} and id < 5`,
      ]);
    }
    await same(t, ["select * from texts order by id"]);
    for (const sql of [
      "update texts set words = ''",
      "delete from texts",
      "insert into texts (id) values (300)",
    ]) {
      t.match(await errorsOf(sql), /0A000/, sql);
    }
  });

  await t.test("an upsert tells by xmax whether it has inserted", async (t) => {
    const upsert = "on conflict (id) do update set id = excluded.id returning id, xmax = 0 as inserted";
    await same(t, [
      `insert into users values (1), (9) ${upsert}`,
      `insert into pages values (5, 5), (301, 4), (302, 6) ${upsert}`,
      `insert into docs values (1, 2), (303, 1), (2, 4), (304, 2) ${upsert}`,
      `with u as (insert into docs values (1, 2), (305, 4) ${upsert}) select * from u order by id`,
    ]);
  });
});
