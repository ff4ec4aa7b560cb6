// needs: postgres
/** Unique indexes without the key: the answers of one server, whichever shards the rows are on. */
import { poll } from "@quorate/common";
import { message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import type pg from "pg";
import { test } from "tap";
import { Connection } from "../src/backend/connection.ts";
import { ProbeLine } from "../src/shards/connections/probe-line.ts";
import { handOutBlocks } from "./lib/blocks.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { wire } from "./lib/raw-client.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const copy = (rest: string, data: string): Step => [
  wire.query(`copy ${rest} from stdin (format csv)`),
  message(fe.copyData, Buffer.from(data)),
  wire.copyDone(),
];

const outcome = (client: pg.Client, text: string): Promise<string> =>
  client.query(text).then(
    ({ rowCount }) => `${rowCount}`,
    ({ code }) => code,
  );

test("unique values on three shards", async (t) => {
  const twins = await startTwins(t);
  const { same, errorsOf, client, servers, onEach } = twins;
  const keysSql = "select array(select k from generate_series(1, 30) k where quorate.is_here(k))";
  // `home`, `away` and `far` are on different shards, and `near` is with `away`.
  const [[home], [away, near], [far]] = (await onEach(keysSql)) as [[number], [number, number], [number]];
  const others = [near, home, far];
  const [app, one, two] = await Promise.all([client(), client(), client()]);
  t.teardown(() => Promise.all([app, one, two].map((each) => each.end())));
  const make = async (sql: string, ...tables: string[]) => {
    await same(t, [sql]);
    t.equal(await errorsOf(`select ${tables.map((table) => `quorate.shard_table('${table}', 'org')`)}`), "");
  };
  const waitsSql = "select count(*)::int from quorate.waits() where holder_pid = -1";
  const waiter = () =>
    poll(async () => (await onEach(waitsSql)).includes(1), { what: "a waiter", timeoutMs: 60_000 });
  await make(
    `create type mood as enum ('sad', 'glad');
    create table users (id int primary key, org int not null, email text unique, gone bool, nick text, mood mood, tags text[],
      up text generated always as (upper(nick)) stored);
    create unique index live_nicks on users (lower(nick)) where gone is not true;
    create unique index moods on users (mood, tags)`,
    "users",
  );

  await t.test("writes get PostgreSQL's own error", async (t) => {
    await same(t, [`insert into users values (1, ${away}, 'a', null, 'Ann', 'sad', '{é}')`]);
    for (const org of others) {
      await same(
        t,
        [
          `insert into users (id, org) values (1, ${org})`,
          bound("insert into users (id, org, email) values (2, $1, $2) returning id", `${org}`, "a"),
          bound("insert into users (id, org, email) values (2, $1, $2) returning id", `${org}`, "a"),
          `insert into users (id, org, nick) values (2, ${org}, 'ANN')`,
          `insert into users (id, org, mood, tags) values (2, ${org}, 'sad', '{é}')`,
          `insert into users (id, org, nick, gone, mood) values (2, ${org}, 'ANN', true, 'sad')`,
          `update users set gone = false where org = ${org} and id = 2`,
          "update users set email = 'a' where id = 2",
          `merge into users u using (values (${org})) v (org) on u.org = v.org and id = 2 when matched then update set id = 1`,
          "update users set email = 'b' where id = 2",
          "delete from users where id = 2",
        ],
        8,
      );
    }
  });

  await t.test("a transaction meets its own rows", async (t) => {
    for (const org of others) {
      await same(
        t,
        [
          `insert into users (id, org) values (5, ${away}), (5, ${org})`,
          `insert into users (id, org) select 5, o from unnest('{${away}, ${org}}'::int[]) o`,
          `begin; insert into users (id, org) values (5, ${away}); savepoint s`,
          `insert into users (id, org) values (5, ${org})`,
          `rollback to s; delete from users where id = 5; insert into users (id, org) values (5, ${org}); commit`,
          "delete from users where id = 5",
        ],
        3,
      );
      t.match(
        await errorsOf(copy("users (id, org)", `5,${away}\n6,${far}\n5,${org}\n`)),
        /23505.*\(id\)=\(5\)/,
      );
    }
    const rows = Array.from({ length: 12_000 }, (_, at) => `${at + 10},${at % 7},m${at}\n`).join("");
    t.match(await errorsOf(copy("users (id, org, email)", `${rows}9,${far},a\n`)), /23505.*users_email_key/);
    await same(t, [
      "begin; truncate users",
      copy("users (id, org, email)", `1,${home},a\n2,${far},b\n`),
      "rollback",
      "select id, email from users",
    ]);
  });

  await t.test("triggers and functions", async (t) => {
    await same(t, [
      `create function add(org int, id int) returns text language plpgsql as $$ begin
        insert into users (id, org) values (id, org); return 'new'; exception when unique_violation then return sqlerrm; end $$`,
    ]);
    t.equal(await errorsOf("select quorate.shard_function('add(int, int)', 'org')"), "");
    await make(
      `create table signups (org int not null, id int);
      create function sign_up() returns trigger language plpgsql as $$ begin
        insert into users (id, org) values (new.id, new.org); return new; end $$;
      create trigger sign_up before insert on signups for each row execute function sign_up()`,
      "signups",
    );
    await same(
      t,
      others.map((org) => `select add(${org}, 1)`),
    );
    for (const org of others) {
      t.match(await errorsOf(`insert into signups values (${org}, 1)`), /23505/);
      t.match(await errorsOf(copy("signups", `${away},7\n${org},7\n`)), /23505/);
    }
  });

  await t.test("ON CONFLICT", async (t) => {
    await make(
      `create table parts (id int, day int, org int not null, primary key (id, day)) partition by list (day);
      create table part1 partition of parts for values in (1); create table part2 partition of parts default`,
      "parts",
    );
    await same(t, [`insert into parts values (1, 1, ${away}), (1, 2, ${away})`]);
    for (const org of others) {
      await same(
        t,
        [
          `insert into users (id, org) values (1, ${org}), (8, ${org}) on conflict (id) do nothing returning id`,
          `insert into users (id, org, nick) values (9, ${org}, 'ann') on conflict do nothing`,
          `insert into users (id, org, email) values (9, ${org}, 'a') on conflict (id) do nothing`,
          `insert into users (id, org) values (8, ${org}) on conflict (id) do update set email = 'c' returning email`,
          `with made as (insert into parts values (1, 1, ${org}), (1, 2, ${org}), (${org + 1}, 2, ${org})
            on conflict do nothing returning id) select * from made`,
          `insert into parts values (1, 2, ${org})`,
          "delete from users where id = 8",
        ],
        2,
      );
      const upsert = `insert into users (id, org) values (1, ${org}) on conflict (id) do update set email = 'c'`;
      t.match(await errorsOf(upsert), /0A000.*users_pkey/, "another tenant's row isn't updated");
      const caught = `do $$ begin ${upsert}; exception when unique_violation or feature_not_supported then null; end $$`;
      t.match(await errorsOf(caught), /0A000.*users_pkey/, "and no handler can hide that");
      t.match(await errorsOf(upsert), /has another shard key/);
      // These fail on one server, too, so they get no hint.
      const [first, other] = [`(8, ${org}, 'c')`, `(9, ${org}, 'c')`];
      await same(t, [`insert into users (id, org, email) values ${first}`]);
      await same(
        t,
        [
          `insert into users (id, org, email) values (9, ${away}, 'c') on conflict (id) do update set gone = true`,
          `insert into users (id, org, email) values ${other} on conflict (email) do update set id = 1`,
          `insert into users (id, org, email) values ${first} on conflict (id) do update set id = 1`,
          "delete from users where id = 8",
        ],
        3,
      );
    }
  });

  await t.test("DO NOTHING keeps the first of two new rows, whichever shard comes first", async (t) => {
    const [rows, given] = ["delete from users where id > 59 returning id, org", "id, org, email"];
    const left = `with gone as (${rows}) select * from gone order by 1`;
    for (const [first, second] of [
      [far, home],
      [home, far],
      [far, away],
    ]) {
      const values = `(60, ${first}, 'x'), (60, ${second}, 'y'), (61, ${second}, 'y'), (62, ${first}, 'y')`;
      const ends = "on conflict do nothing returning id, org";
      await same(t, [
        ...[`insert into users (${given}) values ${values} ${ends}`, left],
        ...[`insert into users (${given}) select * from (values ${values}) v ${ends}`, left],
        bound(
          `insert into users (id, org) values ($1, $2 + 0), ($1, $3 + 0), (61, $3 + 0) ${ends}`,
          "60",
          `${first}`,
          `${second}`,
        ),
        left,
        `with made as (insert into users (id, org) select 60, unnest('{${first}, ${second}}'::int[])
          on conflict (id) do nothing returning org) select * from made`,
        left,
      ]);
    }
  });

  await t.test("a duplicate in a unique foreign key is one, also on another shard", async (t) => {
    await make(
      `create table cards (org int not null, owner int unique references users,
        heir int unique references users deferrable initially deferred)`,
      "cards",
    );
    await same(t, [`insert into cards values (${away}, 1, 1)`]);
    for (const org of others) {
      await same(
        t,
        [
          `insert into cards values (${org}, 1)`,
          `insert into cards values (${org}, 1) on conflict do nothing`,
          `insert into cards values (${org}, 99)`,
          `begin; insert into cards values (${org}, null, 98), (${org}, null, 1)`,
          "rollback",
        ],
        3,
      );
      t.match(await errorsOf(copy("cards (org, owner)", `${org},1\n`)), /23505.*cards_owner_key/);
      const moved = `update parts set org = ${org}, day = 3 where (id, day) = (1, 1)`;
      await same(t, ["begin", moved, "select * from parts order by 1, 2", "rollback"]);
    }
    await same(t, ["update parts set day = 3 where (id, day) = (1, 1)", "drop table cards"]);
  });

  await t.test("a bare unique index is an id while it is valid; a long check shows progress", async (t) => {
    await make("create table keys (org int not null, token text, pad text) with (fillfactor = 10)", "keys");
    const isId = async () =>
      /likeliest/.test(
        JSON.stringify((await app.query("explain (shards) select from keys where token = 'a'")).rows),
      );
    await app.query(`insert into keys select ${far}, n, repeat('x', 700) from generate_series(1, 1100) n`);
    const notices: string[] = [];
    app.on("notice", ({ message = "" }) => notices.push(message));
    for (const how of ["", "concurrently"]) {
      await app.query(`create unique index ${how} tokens on keys (token)`);
      t.match(notices.splice(0)[0], /^checking index "tokens" of shard "s3" against the other shards: 0%/);
      t.ok(await isId(), `create ${how}`);
      await app.query(`drop index ${how} tokens`);
      t.notOk(await isId(), `drop ${how}`);
    }
    await app.query(`insert into keys values (${home}, '1')`);
    t.equal(await outcome(app, "select from keys where token = '1'"), "2");
    t.equal(await outcome(app, "create unique index concurrently tokens on keys (token)"), "23505");
    t.notOk(await isId(), "one that has failed");
    t.equal(new Set(await onEach("select quorate.definitions_digest()")).size, 1);
    await app.query("drop table keys");
  });

  await t.test("deferrable constraints, and equal nulls", async (t) => {
    await make(
      `create table seats (org int not null, no int unique deferrable, code int unique deferrable initially deferred,
        flag int default random(1, 1000000000) unique nulls not distinct)`,
      "seats",
    );
    for (const org of others) {
      await same(
        t,
        [
          `insert into seats values (${away}, 1, 1, null); insert into seats values (${org}, 2, 2)`,
          `insert into seats values (${org}, 3, 3, null)`,
          `insert into seats values (${org}, 1, 3)`,
          `insert into seats values (${org}, 3, 1)`,
          "update seats set no = 3 - no",
          "update seats set no = 7",
          `begin; update seats set code = 1 where org = ${org}; update seats set code = 2 where org = ${away}; commit`,
          `begin; insert into seats values (${org}, 4, 2); update seats set no = 5 where org = ${org} and no = 4`,
          "commit",
          `begin; insert into seats values (${away}, 8, 8); insert into seats values (${org}, 9, 8)`,
          "commit",
          `begin; insert into seats values (${org}, 4, 2)`,
          "set constraints seats_code_key immediate",
          "rollback",
          `begin; set constraints seats_no_key deferred; insert into seats values (${org}, 2, 9)`,
          `delete from seats where org = ${org} and code = 9; commit`,
          "select no, code from seats order by 1; truncate seats",
        ],
        7,
      );
    }
  });

  await t.test("a later index checks the old rows", async (t) => {
    const valid = "select indisvalid from pg_index where indexrelid = 'later'::regclass";
    await make("create table tags (org int not null, name text, n numeric)", "tags");
    for (const org of others) {
      await same(
        t,
        [
          `truncate tags; insert into tags values (${away}, 'x', 1.1), (${org}, 'x', 1.2)`,
          "alter table tags add unique (name)",
          "create unique index on tags (upper(name))",
          "alter table tags add c int default 1 unique",
          "begin; alter table tags add unique (n)",
          "alter table tags alter n type int",
          "rollback",
          `begin; alter table tags add unique (n); insert into tags values (${org}, 'y', 1.10)`,
          "rollback",
        ],
        5,
      );
      t.match(
        await errorsOf("create unique index concurrently later on tags (name)"),
        /23505.*\(x\) is duplicated/,
      );
      await same(t, ["select count(*) from tags"]);
      t.same((await app.query(valid)).rows, [{ indisvalid: false }]);
      t.match(await errorsOf("reindex index later"), /55000/);
      t.match(await errorsOf("create unique index concurrently if not exists later on tags (name)"), /55000/);
      t.equal(await errorsOf("drop index concurrently if exists later"), "");
    }
    await same(t, [
      "update tags set name = n",
      "create unique index concurrently later on tags (name)",
      valid,
    ]);
    await same(
      t,
      ["reindex index concurrently later", ...others.map((org) => `insert into tags values (${org}, '1.1')`)],
      3,
    );
    await same(
      t,
      ["alter table tags add unique using index later", `insert into tags values (${home}, '1.1')`],
      1,
    );
  });

  await t.test("drawn values ask no other shard, until a client gives one", async (t) => {
    await handOutBlocks(t, twins);
    const calls = t.capture(ProbeLine.prototype, "call", ProbeLine.prototype.call);
    await make(
      `create table notes (id bigserial primary key, org int not null, no int generated by default as identity unique,
        token uuid default gen_random_uuid() unique)`,
      "notes",
    );
    const add = async (org: number) =>
      Number((await app.query("insert into notes (org) values ($1), ($1) returning id", [org])).rows[1].id);
    const addAll = async () => [await add(away), await add(far), await add(home)] as const;
    await addAll();
    await addAll();
    t.ok(calls().length > 0, "the first ones learn what the other shards have");
    const [inBlock, , atHome] = await addAll();
    t.equal(calls().length, 0);
    for (const [org, id] of [
      [away, inBlock + 1],
      [home, atHome + 2],
    ] as const) {
      await app.query("insert into notes (id, org) values ($1, $2)", [id, far]);
      t.equal(await outcome(app, `insert into notes (org) values (${org}), (${org})`), "23505");
    }
    await app.query("alter sequence notes_id_seq restart");
    t.equal(await outcome(app, `insert into notes (org) values (${home})`), "23505", "after a restart");
  });

  await t.test("an open rival is waited for", async (t) => {
    const insert = (org: number, id: number, rest = "") =>
      `insert into users (id, org) values (${id}, ${org}) ${rest}`;
    for (const [id, end, rest, wanted] of [
      [20, "commit", "", "23505"],
      [21, "rollback", "", "1"],
      [22, "commit", "on conflict do nothing", "0"],
    ] as const) {
      await one.query(`begin; ${insert(away, id)}`);
      const second = outcome(two, insert(far, id, rest));
      await waiter();
      await one.query(end);
      t.equal(await second, wanted);
    }
    await one.query(`begin; ${insert(away, 30)}`);
    t.equal(await outcome(two, `set local lock_timeout = '20ms'; ${insert(far, 30)}`), "55P03");
    await two.query(`begin; ${insert(far, 31)}`);
    const crossed = [outcome(one, insert(away, 31)), outcome(two, insert(far, 30))];
    t.same((await Promise.all(crossed)).sort(), ["1", "40P01"]);
    await Promise.all([one.query("rollback"), two.query("rollback")]);
    for (const rest of ["", "on conflict do nothing"]) {
      const ends = new Set<string>();
      for (let id = 100; id < 110; id++) {
        const racers = [
          outcome(one, insert(away, id, rest)),
          outcome(two, insert(far, id, rest)),
          outcome(app, insert(home, id, rest)),
        ];
        ends.add((await Promise.all(racers)).sort().join());
      }
      t.same([...ends], [rest === "" ? "1,23505,23505" : "0,0,1"], "one wins each race");
      await app.query("delete from users where id >= 100");
    }
  });

  await t.test("a writer gives way to a definition", async (t) => {
    await one.query(`begin; insert into users (id, org) values (40, ${away})`);
    const altered = outcome(two, "alter table users add more int");
    const waits = "select count(*)::int from pg_locks where not granted";
    await poll(async () => (await onEach(waits)).includes(1), { what: "ALTER TABLE", timeoutMs: 60_000 });
    t.equal(await outcome(one, `insert into users (id, org) values (41, ${away})`), "40001");
    await one.query("rollback");
    t.equal(await altered, "null");
  });

  await t.test("writers that hold all connections of their pool get their answers", async (t) => {
    const { addresses } = twins;
    const small = await startTestGateway(addresses.server, { ...addresses, pool: { size: 1 } });
    t.teardown(() => small.close());
    const writers = [home, away, far, near].map(async (org, at) => {
      const writer = await small.client({ user: "app", database: "app" });
      for (let id = 200 + at; id < 240; id += 4) {
        await writer.query("insert into users (id, org) values ($1, $2)", [id, org]);
      }
      await writer.end();
    });
    await Promise.all(writers);
    t.equal(await outcome(app, "select from users where id >= 200"), "40");
  });

  await t.test("neither a dump's wording nor a circle of foreign keys spares a probe", async (t) => {
    await make(
      `create table rings (id int primary key references rings, org int not null, state varchar(9), name text);
      create unique index open_rings on rings (name) where state in ('a', 'b')`,
      "rings",
    );
    await onEach(`select quorate.unguarded('drop index public.open_rings; ' || pg_get_indexdef('open_rings'::regclass))
      from quorate.shard where name = 's3'`);
    const rows = [`1, ${away}, 'a', 'x'`, `1, ${far}`, `2, ${far}, 'a', 'x'`];
    await same(
      t,
      rows.map((row) => `insert into rings values (${row})`),
      2,
    );
  });

  await t.test("a restored copy can't have a value twice", async (t) => {
    const [point, asker] = await Promise.all([0, 1].map((at) => servers[at]?.connect("", "app")));
    t.teardown(() => Promise.all([point?.end(), asker?.end()]));
    await asker?.query("select pg_switch_wal()");
    const start = (await asker?.query("select pg_current_wal_insert_lsn() as lsn"))?.rows[0].lsn;
    await point?.query("begin; lock quorate.decisions in share mode");
    const written = outcome(one, `insert into users (id, org) values (9070, ${away})`);
    await t.resolves(waiter(), "a probe waits for a common restore point");
    await point?.query("commit");
    t.equal(await written, "1");
    // The end of a page may cut one of the two records.
    t.equal(await outcome(one, `insert into users (id, org) values (9071, ${away})`), "1");
    const needsSql = `select from pg_walfile_name_offset($1), pg_read_binary_file('pg_wal/' || file_name, file_offset, 1000000) as wal
      where encode(wal, 'escape') ~ 'quorate needs [0-9]+:[0-9A-F]+,[0-9]+:[0-9A-F]+'`;
    t.equal((await asker?.query(needsSql, [start]))?.rowCount, 1, "and logs what it relies on");
  });

  await t.test("probes and their verdicts go without SQL, once their connections are known", async (t) => {
    const queries = t.capture(Connection.prototype, "internal", Connection.prototype.internal);
    const withSql = async (id: number) => {
      t.equal(await outcome(one, `insert into users (id, org) values (${id}, ${away})`), "1");
      return queries().filter(({ args }) => args[0].includes("probe")).length;
    };
    let id = 9100;
    await poll(async () => (await withSql(id++)) === 0, { what: "an insert without SQL", timeoutMs: 60_000 });
    t.equal(await outcome(one, `insert into users (id, org) values (9100, ${far})`), "23505");
  });

  await t.test("who can't probe is refused", async (t) => {
    const direct = await servers[1]?.connect("", "app");
    t.teardown(() => direct?.end());
    await t.rejects(direct?.query(`insert into users (id, org) values (50, ${away})`) as Promise<unknown>, {
      code: "0A000",
    });
    t.equal((await direct?.query("update users set tags = tags where id = 1"))?.rowCount, 1);
    t.match(await errorsOf("select quorate.probe('{}')"), /42501/);
    t.match(await errorsOf("select quorate.open_line()"), /42501/);
    for (const key of ["", "0".repeat(32)]) {
      t.match(await errorsOf(`select quorate.call_on_line('${key}', 'answer_probes', '')`), /42501/);
    }
    t.match(await errorsOf("alter table users add exclude (id with =)"), /42P16/);
  });
});
