// needs: postgres
/** Migrations of tables that have rows, and writes that mix reference and sharded tables, compared with one server. */
import { poll } from "@quorate/common";
import t, { type Test } from "tap";
import { handOutBlocks } from "./lib/blocks.ts";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

const twins = await startTwins(t);
const { same, errorsOf, onEach } = twins;
await handOutBlocks(t, twins);

const placeOf = async (table: string): Promise<string> =>
  [
    ...new Set(
      await onEach(`select coalesce(quorate.placing_column(quorate.place_of(relation)), kind) from quorate.tables
        where relation = '${table}'::regclass`),
    ),
  ].join();

const counts = (table: string): Promise<unknown[]> => onEach(`select count(*)::int from ${table}`);

const differentCopies = async (table: string): Promise<number> =>
  new Set(await onEach(`select string_agg(t::text, ' ' order by t::text) from ${table} t`)).size;

await t.test("the schema", async (t) => {
  await same(t, [
    `create table orgs (id serial primary key, seats int);
    create table users (id serial primary key, email text unique, logins int default 0);
    create table members (org_id int not null references orgs, user_id int not null references users on delete cascade,
      primary key (org_id, user_id));
    create table projects (id bigint primary key, org_id int not null references orgs, name text)`,
  ]);
  t.equal(
    await errorsOf(`select quorate.reference_table('orgs'), quorate.reference_table('users'),
      quorate.shard_table('members', 'org_id'), quorate.shard_table('projects', 'org_id')`),
    "",
  );
  await same(t, [
    `insert into orgs select from generate_series(1, 12);
    insert into users (email) select 'u' || n from generate_series(1, 14) n;
    insert into members select o, u from generate_series(1, 12) o, generate_series(1, o) u;
    insert into projects select id, id, 'p' || id from orgs`,
  ]);
});

await t.test("all shards draw from a sequence that the transaction has created or changed", async (t) => {
  const lines = Array.from({ length: 60 }, (_, n) => `${(n % 12) + 1}\tcopied\n`).join("");
  const distinct = "select count(*), count(distinct id), min(id) from tags";
  await same(t, [
    "begin",
    "create table tags (id serial primary key, org_id int not null references orgs, name text)",
    "insert into tags (org_id, name) select org_id, name from projects",
    "select array_agg(id order by id) from tags",
    ...[1, 2, 3, 4].map((org) => `insert into tags (org_id) values (${org}) returning id`),
    "with t as (insert into tags (org_id) select org_id from members returning id) select count(*) from t",
    [wire.query("copy tags (org_id, name) from stdin"), wire.copyData(lines), wire.copyDone()],
    "commit",
    "insert into tags (org_id) select org_id from projects",
    distinct,
    "begin",
    "truncate tags restart identity",
    "insert into tags (org_id) select org_id from projects",
    "commit",
    distinct,
  ]);
});

await t.test("a table that is filled first follows the parent that it gets afterwards", async (t) => {
  await same(
    t,
    [
      "begin",
      "create table settings (id serial primary key, gone int, project_id int not null, body text, twice int generated always as (id * 2) stored)",
      `insert into settings (project_id, body)
        select id, (select string_agg(md5(n::text || id), '') from generate_series(1, 9000) n) from projects order by id`,
      "alter table settings drop gone, add source regclass default 'projects'",
      "create table values_ (setting int not null references settings, n int); insert into values_ select id, id from settings",
      "savepoint s",
      "insert into settings values (99, 99)",
      "alter table settings add foreign key (project_id) references projects",
      "rollback to s",
      "alter table settings add foreign key (project_id) references projects",
      "update settings set body = 'short' where project_id = 5",
      "commit",
      "select s.id, md5(body), twice, source, name, n from settings s join projects p on p.id = project_id join values_ on setting = s.id order by 1",
      "insert into settings values (3, 7)",
      "delete from projects where id = 2",
    ],
    3,
  );
  t.same([await placeOf("settings"), await placeOf("values_")], ["project_id", "setting"]);
  t.same(await counts("values_"), await counts("projects"));
});

await t.test("a list with rows becomes a reference table when a sharded one refers to it", async (t) => {
  await same(
    t,
    [
      "create table lands (id int primary key); create table regions (id int primary key, land int references lands)",
      "insert into lands values (1); insert into regions values (1, 1), (2, null)",
      "alter table projects add region int default 3 references regions",
      "begin",
      "alter table projects add region int; update projects set region = 1 + id % 2",
      `do $$ begin alter table projects add foreign key (region) references regions;
        exception when duplicate_object then null; end $$`,
      "update regions set land = 1",
      "commit",
      "select p.id, land from projects p join regions r on r.id = region order by 1",
      "delete from regions where id = 2",
    ],
    2,
  );
  t.same(
    [await placeOf("regions"), await counts("regions"), await counts("lands")],
    ["reference", [2, 2, 2], [1, 1, 1]],
  );
});

await t.test("shard_table() and reference_table() move the rows", async (t) => {
  await same(t, [
    "create table logs (id int primary key, a int, b text, c text); create index on logs (a)",
    "insert into logs select n, n % 50, 'k' || n % 7, repeat('x', 500) from generate_series(1, 6000) n",
  ]);
  const older = await twins.client();
  await older.query("begin isolation level repeatable read; select count(*) from lands");
  for (const call of [
    "shard_table('logs', 'a')",
    "shard_table('logs', 'b')",
    "reference_table('logs')",
    "shard_table('logs', 'id')",
  ]) {
    t.equal(await errorsOf(`select quorate.${call}`), "", call);
    await same(t, [
      "select count(*), sum(id), count(distinct (a, b)) from logs",
      "select count(*) from logs where a = 7 and b = 'k3'",
      "select * from logs where id = 4711",
    ]);
  }
  await t.rejects(
    older.query("select count(*) from logs"),
    { code: "40001" },
    "an older snapshot would find no rows",
  );
  await older.end();
  t.notOk((await counts("logs")).includes(0));
  await same(t, [
    `create table days (org int, day int) partition by range (day);
    create table early partition of days for values from (0) to (5); create table late partition of days default;
    insert into days select n, n % 10 from generate_series(1, 40) n`,
  ]);
  t.equal(await errorsOf("select quorate.shard_table('days', 'org')"), "");
  await same(
    t,
    [1, 2, 3, 17].map((org) => `select * from days where org = ${org}`),
  );
  t.match(await errorsOf("select quorate.shard_table('projects', 'id')"), "0A000", "other tables follow it");
});

await t.test("new columns get volatile values and numbers", async (t) => {
  const distinct = (table: string, column: string) =>
    `select count(*), count(distinct ${column}) from ${table}`;
  await same(t, [
    "begin",
    "alter table users add public_id uuid not null default gen_random_uuid() unique, add at timestamptz default statement_timestamp()",
    "update users set logins = 1 where id = 3",
    "alter table orgs add number int generated always as identity (start 100)",
    "commit",
    distinct("users", "public_id"),
    "select min(number), max(number) from orgs",
    "alter table members add id serial unique, add down bigint generated by default as identity (increment -2)",
    "select count(distinct id), min(id), max(id), count(distinct down), min(down) from members",
    "create sequence codes",
    "alter table members add code int default nextval('codes')",
    "select pg_get_expr(adbin, adrelid) from pg_attrdef where adrelid = 'members'::regclass order by adnum",
    distinct("members", "code"),
    "alter table members drop down",
    "insert into members select id, 13 from orgs",
    distinct("members", "id"),
  ]);
  t.same([await differentCopies("users"), await differentCopies("orgs")], [1, 1]);
  await same(t, ["create function code() returns bigint return nextval('codes')"]);
  t.match(
    await errorsOf("alter table members add a serial, add b int default code()"),
    "0A000",
    "a hidden nextval()",
  );
});

await t.test("a reference table is changed by the rows of all shards", async (t) => {
  await same(t, [
    "update orgs set seats = (select count(*) from members where org_id = orgs.id)",
    bound("update users u set logins = p.id + $1 from projects p where p.org_id = u.id", "5"),
    "update users set logins = -1 from members m join projects p using (org_id) where m.user_id = users.id and p.name = 'p2'",
    "delete from users where id in (2, 14) and not exists (select from members where user_id = users.id) returning email",
    "begin isolation level repeatable read",
    "select count(*) from projects where org_id = 2",
    "update users set logins = 7 where id = 2",
    "update orgs set seats = seats + 1 where id in (select org_id from members where user_id = 11)",
    "commit",
    "select id, seats from orgs order by 1",
    "select id, logins from users order by 1",
  ]);
  t.same([await differentCopies("users"), await differentCopies("orgs")], [1, 1]);
});

await t.test("one statement writes reference and sharded tables", async (t) => {
  await same(
    t,
    [
      "with o as (insert into orgs default values returning id) insert into members select id, 2 from o",
      bound(
        `with o (org) as (insert into orgs (seats) values ($1) returning id), -- a comment (
        u as (insert into users (email) values ($2), ('"\\,}') returning id, email),
        m as (insert into members select org, u.id from o, u returning user_id)
        select email, (select count(*) from m) from u order by id`,
        "3",
        "new",
      ),
      "with o as (insert into orgs default values returning id) insert into members select o.id, u.id from o, users u where email = 'u5'",
      "with m as (delete from members where user_id = 13 returning org_id) update orgs set seats = seats - 1 where id in (table m)",
      "with o as (insert into orgs select where false returning id) insert into members select id, 2 from o",
      "with o as (insert into orgs default values returning id) insert into members select id, 999 from o",
      "with o as (insert into orgs default values returning id) insert into members select nothing from o",
      "select id, seats from orgs order by 1",
      "select org_id, user_id from members order by 1, 2",
    ],
    2,
  );
  const reads =
    "with o as (insert into orgs default values returning id) insert into members select id, 12 from orgs where id > 14";
  t.match(await errorsOf(reads), "0A000", "the rest would see the write");
  await same(t, [
    "with u as (delete from users where id = 12 returning id) select count(*) from members",
    "select count(*) from members",
  ]);
});

await t.test("a write joins a temporary table", (t) =>
  same(t, [
    "begin",
    "create temp table stage as select n as id, 'n' || n as name, n / 3.0::float8 as share from generate_series(2, 9) n",
    "update projects set name = stage.name || share from stage where stage.id = projects.id",
    bound("delete from members where (org_id, user_id) in (select id, $1::int from stage)", "1"),
    "merge into projects p using stage s on s.id = p.org_id + 1 when matched then update set name = p.name || s.name",
    "commit",
    "drop table stage",
    "select id, name from projects order by 1",
    "select count(*) from members",
  ]),
);

await t.test("an exclusion constraint compares the parent", async (t) => {
  await same(
    t,
    [
      "create table bookings (project bigint not null references projects, slot int, exclude (project with =, slot with =))",
      "create table rooms (org_id int not null references orgs, project bigint references projects)",
      "alter table rooms add exclude (project with =)",
      "insert into bookings select id, 1 from projects; insert into rooms select org_id, id from projects",
      "insert into bookings values (2, 1)",
      "insert into rooms values (3, 3)",
    ],
    2,
  );
  t.match(await errorsOf("alter table bookings add exclude (slot with =)"), /42P16|23P01/);
  t.match(await errorsOf("alter table rooms drop constraint rooms_project_fkey"), "42P16");
});

await t.test("duplicates of one key are removed by ctid", async (t) => {
  const twice = "insert into tags (org_id, name) select org_id, 'twice' from projects, generate_series(1, 2)";
  await same(t, [
    twice,
    "delete from tags a using tags b where a.org_id = b.org_id and a.name = b.name and a.ctid < b.ctid",
    twice,
    "delete from tags a where ctid > (select min(b.ctid) from tags b where b.org_id = a.org_id and b.name = a.name)",
    "select org_id, name from tags order by 1, 2",
  ]);
  for (const condition of [
    "a.name = b.name and a.ctid < b.ctid",
    "a.org_id = b.org_id and a.ctid = '(0,1)'",
  ]) {
    t.match(await errorsOf(`delete from tags a using tags b where ${condition}`), "0A000", condition);
  }
  t.equal(new Set(await onEach("select quorate.definitions_digest()")).size, 1);
});

await t.test("a table loses the foreign key that it follows", async (t) => {
  await same(t, [
    "create function unseen() returns trigger language plpgsql as $$ begin raise 'fired'; end $$",
  ]);
  const dropKey = "alter table cards drop constraint of_board";
  const addKey = "alter table cards add constraint of_board foreign key (board) references boards";
  const places = async (): Promise<string> => `${await placeOf("cards")} ${await placeOf("remarks")}`;
  const parentOfCards = async (): Promise<string> =>
    (await onEach("select parent::text from quorate.tables where relation = 'cards'::regclass")).join("");
  const files = (): Promise<unknown[]> => onEach("select pg_relation_filenode('cards')");
  /** Each row is there once, is found by each of its columns, and still has its constraints. */
  const check = async (t: Test, more: readonly string[] = []): Promise<void> => {
    await same(
      t,
      [
        "select * from cards order by id",
        "select c.id, r.id from cards c join remarks r on r.card = c.id order by 1, 2",
        ...[1, 2, 3, 4].map(
          (n) => `select * from cards where id = ${n}; select * from remarks where card = ${n} order by id`,
        ),
        ...more,
        "update cards set title = 'c2' where id = 1",
        "update remarks set card = 999 where id = 3",
        "insert into remarks values (100, 5); delete from cards where id = 6",
        "select * from remarks order by id",
      ],
      2,
    );
    t.equal(new Set(await onEach("select quorate.definitions_digest()")).size, 1);
  };
  const byBoard = [1, 2, 3, 4].map((n) => `select id from cards where board = ${n} order by 1`);
  const joined = "select c.id, b.org_id from cards c join boards b on b.id = board order by 1";
  const scene = (title: string, run: (t: Test) => Promise<unknown>) =>
    t.test(title, async (t) => {
      await same(t, [
        `create table boards (id int primary key, org_id int not null references orgs);
        create table cards (id int primary key, board int not null constraint of_board references boards, title text unique);
        create table remarks (id int primary key, card int not null references cards on delete cascade);
        insert into boards select n, 13 - n from generate_series(1, 12) n;
        insert into cards select n, 1 + n * 5 % 12, 'c' || n from generate_series(1, 24) n;
        insert into remarks select n, 1 + n % 24 from generate_series(1, 48) n`,
      ]);
      await run(t);
      await same(t, ["drop table if exists remarks, cards, boards, others"]);
    });

  await scene("for good, and gets it back later", async (t) => {
    const older = await twins.client();
    await older.query("begin isolation level repeatable read; select count(*) from lands");
    await same(t, [
      "create trigger never before insert or update or delete or truncate on remarks execute function unseen()",
      dropKey,
      "drop trigger never on remarks",
    ]);
    await t.rejects(older.query("select count(*) from remarks"), { code: "40001" });
    await older.end();
    t.same([await places(), await parentOfCards()], ["board card", ""]);
    await check(t, [...byBoard, "insert into cards values (99, 99)", joined]);
    await same(t, [addKey, "delete from cards where id = 99", addKey], 1);
    t.same(await parentOfCards(), "boards".repeat(3));
    await check(t, [...byBoard, joined, "delete from remarks where id = 100"].reverse());
  });

  await scene("and gets it back in the transaction, so no row moves", async (t) => {
    const before = await files();
    await same(t, [
      `${dropKey}; ${addKey}`,
      `${dropKey}; ${addKey} not valid`,
      "alter table cards validate constraint of_board",
      `begin; savepoint s; ${dropKey}; rollback to s; commit`,
    ]);
    t.same(await files(), before);
    await check(t, [joined]);
    t.match(
      await errorsOf(`${dropKey}; update cards set board = 99; ${addKey} not valid`),
      "42P16",
      "its rows have lost their parents",
    );
    t.match(
      await errorsOf(`${dropKey}; alter table boards alter id type numeric; ${addKey} not valid`),
      "42P16",
      "the parent's column has got a type that can't be followed",
    );
  });

  await scene("and the transaction writes it", async (t) => {
    await same(t, [
      "alter table remarks alter constraint remarks_card_fkey deferrable initially deferred",
      "begin",
      dropKey,
      "update cards set board = 1 + board % 12",
      "insert into cards values (98, 2), (99, 99); insert into remarks values (99, 98)",
      joined,
      ...byBoard,
      "commit",
      "alter table remarks alter constraint remarks_card_fkey not deferrable",
    ]);
    await check(t, [...byBoard, joined]);
  });

  await scene("and later gets one that is NOT VALID", async (t) => {
    await same(t, [dropKey, "insert into cards values (99, 99)"]);
    t.match(await errorsOf(`${addKey} not valid`), "42P16", "a row has no parent");
    await same(t, ["delete from cards where id = 99", `${addKey} not valid`]);
    t.same(await parentOfCards(), "boards".repeat(3));
    await check(t, [...byBoard, joined, "alter table cards validate constraint of_board"]);
  });

  await scene("and later the column, which has become its key", async (t) => {
    await same(t, [dropKey, "alter table cards drop board"]);
    t.same(await places(), "id card");
    await check(t);
  });

  await scene("with its column, which a wider one replaces", async (t) => {
    await same(t, [
      "begin",
      "alter table cards add wide bigint references boards; update cards set wide = board",
      "savepoint s; alter table cards drop board; rollback to s",
      joined,
      "alter table cards drop board",
      "alter table cards rename wide to board",
      joined,
      "commit",
    ]);
    t.same(await parentOfCards(), "boards".repeat(3));
    await check(t, [...byBoard, joined]);
  });

  await scene("with its column, when one-to-many becomes many-to-many", async (t) => {
    const change = `create table others (board int not null references boards, card int not null references cards);
      insert into others select board, id from cards; alter table cards drop board`;
    await same(t, [`begin; ${change}; rollback`, joined, change]);
    t.same(await places(), "id card");
    await same(
      t,
      [
        "select title, org_id from others join cards c on c.id = card join boards b on b.id = board order by 1",
        ...[1, 2, 3].map((n) => `insert into others values (1, ${n}); delete from others where card = 6`),
        "delete from cards where id = 7",
        "insert into others values (1, 99)",
      ],
      2,
    );
    await check(t);
  });

  await scene("and has another parent, or a column for the tenant", async (t) => {
    await same(t, [
      `alter table cards add second int constraint second references boards, add org_id int;
      update cards set second = board, org_id = 1 + id % 12`,
      "alter table cards alter second set not null, alter org_id set not null",
      dropKey,
    ]);
    t.same(await places(), "second card");
    await same(t, [joined, "alter table cards drop constraint second"]);
    t.same(await places(), "org_id card");
    await check(t, [joined, "select id from cards where org_id = 2 order by 1"]);
  });

  await scene("and other foreign keys then cross shards", async (t) => {
    await same(t, [
      `alter table cards add before int references cards; update cards set before = id - 12 where id > 20;
      create table others (org_id int not null references orgs, card int references cards on delete cascade);
      insert into others select org_id, c.id from cards c join boards b on b.id = board`,
      "alter table cards drop board",
    ]);
    await check(t, ["select c.id, b.id from cards c join cards b on b.id = c.before order by 1"]);
    await same(
      t,
      [
        "select org_id, title from others join cards on id = card order by 2",
        "delete from cards where id = 9",
      ],
      1,
    );
  });

  await scene("with its parent, so it goes home", async (t) => {
    const older = await twins.client();
    await same(t, [
      `create table others (org_id int not null references orgs, card int references cards on delete cascade);
      insert into others select org_id, c.id from cards c join boards b on b.id = board`,
      "begin; drop table boards cascade; select count(*) from cards; rollback",
      joined,
    ]);
    await older.query("begin isolation level repeatable read; select count(*) from lands");
    await same(t, ["drop table boards cascade"]);
    await t.rejects(older.query("select count(*) from cards"), { code: "40001" });
    await older.end();
    t.equal(await places(), "single single");
    await check(t, byBoard);
    await same(t, ["select * from others order by card", "insert into others values (2, 99)"], 1);
  });

  await scene("and is partitioned, or has an exclusion constraint", async (t) => {
    const rows = [1, 2, 3].map((n) => `select * from others where card = ${n} order by day`);
    await same(t, [
      `create table others (day int, card int not null constraint of_card references cards) partition by list (day);
      create table others_1 partition of others for values in (1); create table others_2 partition of others default;
      insert into others select d, id from cards, generate_series(1, 2) d`,
      dropKey,
      ...rows,
      "alter table others drop constraint of_card",
      ...rows,
      "alter table others add foreign key (card) references cards",
      "select day, title from others join cards on id = card order by 1, 2",
      "alter table others drop card",
      "select day, count(*) from others group by 1 order by 1",
      "drop table others",
      "create table others (card int not null constraint of_card references cards, day int, exclude (card with =, day with =))",
      "insert into others select id, 1 from cards",
      "alter table others drop constraint of_card",
      ...rows,
    ]);
    await same(t, ["insert into others values (2, 1)"], 1);
  });

  await scene("and declared functions have relied on its keys", async (t) => {
    await same(t, [
      `create function cards_of(org int) returns bigint language sql
        as 'select count(*) from cards c join boards b on b.id = board where org_id = org'`,
    ]);
    t.equal(await errorsOf("select quorate.shard_function('cards_of(int)', 'org')"), "");
    t.equal(await errorsOf(dropKey), "");
    await same(t, [...[1, 2, 3, 4].map((org) => `select cards_of(${org})`), "drop function cards_of"]);
  });

  await scene("and a function is declared for the key of a partitioned table", async (t) => {
    await same(t, [
      `create table others (day int, board int not null constraint of_board references boards) partition by list (day);
      create table others_1 partition of others default; insert into others select 1, id from boards`,
      "alter table others drop constraint of_board",
      "create function days_of(b int) returns bigint language sql as 'select count(*) from others where board = b'",
    ]);
    t.equal(await errorsOf("select quorate.shard_function('days_of(int)', 'b')"), "");
    t.match(await errorsOf("alter table others add foreign key (board) references boards"), "42P16");
    await same(t, [...[1, 2, 3, 4].map((board) => `select days_of(${board})`), "drop function days_of"]);
  });

  await scene("with its parent and its own follower in one statement", async (t) => {
    await same(t, ["drop table boards, remarks cascade", "select * from cards order by id"]);
  });

  await scene("while another session waits to write it", async (t) => {
    const [migration, writer] = [await twins.client(), await twins.client()];
    await migration.query(`begin; ${dropKey}`);
    const written = writer.query("insert into cards select n, n - 30 from generate_series(31, 42) n");
    await poll(
      async () => (await onEach("select count(*)::int from pg_locks where not granted")).some(Boolean),
      { what: "the writer to wait", timeoutMs: 60_000 },
    );
    await migration.query("commit");
    await written;
    for (let board = 1; board <= 12; board++) {
      t.equal((await writer.query(`select from cards where board = ${board}`)).rowCount, 3);
    }
    await Promise.all([migration.end(), writer.end()]);
  });
});

await t.test("a sharded table becomes the first partition of a new one", async (t) => {
  await same(t, [
    "begin",
    "alter table members rename to old_members",
    "create table members (like old_members) partition by range (user_id)",
    "alter table members attach partition old_members for values from (0) to (100)",
    "create table new_members partition of members default",
    "insert into members select id, 100, id + 1000 from orgs",
    ...[1, 2, 3].map((org) => `select user_id from members where org_id = ${org} order by 1`),
    "commit",
  ]);
  t.same([await placeOf("members"), await placeOf("new_members")], ["org_id", "org_id"]);
});
