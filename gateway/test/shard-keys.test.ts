// needs: postgres
/** A row's key changes, and the rows that follow it move along. Compared with one server. */
import { poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { bound, startTwins } from "./lib/twins.ts";

test("keys change", async (t) => {
  const { same, errorsOf, client, servers } = await startTwins(t, {
    asSuperuser: true,
    settings: ["quorate.auto_far_keys = off"],
  });

  const fn = (head: string, body: string): string =>
    `create function ${head} language plpgsql as $$ ${body} $$`;

  const place = async (...calls: string[]): Promise<void> =>
    void t.equal(await errorsOf(`select ${calls.map((call) => `quorate.${call}`)}`), "");

  const keys = [1, 2, 3, 4, 5, 6];
  const all = (...tables: string[]): string[] =>
    tables.map((table) => `select x::text collate "C" from ${table} x order by 1`);

  await same(t, [
    `create table teams (id int primary key);
  create table customers (id int primary key);
  create table orders (id bigint generated always as identity primary key, gone int,
    customer int not null default 6 references customers on update cascade on delete set default,
    code text unique, total int not null default 0, twice int generated always as (total * 2) stored, body text, tags text[]);
  alter table orders drop gone;
  create table lines (id int primary key, "order" bigint not null references orders on update cascade on delete cascade, n int);
  create table marks (line int not null references lines on delete cascade, label text, unique (line, label));
  create table notes (id int primary key, "order" bigint references orders);
  create table plain (team int not null default 3 references teams on update cascade on delete set default, id int, n int,
    primary key (team, id));
  create table log (n serial, what text)`,
  ]);
  await place(
    "reference_table('teams')",
    "shard_table('customers', 'id')",
    "shard_table('orders', 'customer')",
    "shard_table('lines', 'order')",
    "shard_table('marks', 'line')",
    "shard_table('notes', 'order')",
    "shard_table('plain', 'team')",
  );
  await same(t, [
    "insert into teams select generate_series(1, 20)",
    "insert into customers select generate_series(1, 12)",
    ...keys.map(
      (n) =>
        `insert into orders (id, customer, code, total, tags) overriding system value values (${n}, ${n}, 'c${n}', ${n}, '{a,"b c"}')`,
    ),
    "insert into lines select id * 10 + n, id, n from orders, generate_series(1, 3) n",
    "insert into marks select id, 'm' from lines",
    "insert into notes values (1, 1), (2, null), (3, null)",
    "insert into plain select n, n, 0 from generate_series(1, 6) n",
  ]);

  const [one, two] = [await client(), await client()];
  t.teardown(() => Promise.all([one.end(), two.end()]));

  const shardOf = async (key: number): Promise<string> =>
    Object.values(
      (await one.query(`explain (shards) select from customers where id = ${key}`)).rows[0],
    ).join();
  const places: string[] = [];
  for (let key = 1; key <= 12; key++) {
    places.push(await shardOf(key));
  }
  /** A key on another shard than the key 1, and one on the same. */
  const [apart = 0, beside = 0] = [false, true].map(
    (shares) => places.findIndex((each, at) => at > 0 && (each === places[0]) === shares) + 1,
  );
  t.ok(apart > 0 && beside > 0);

  /** The join runs on each shard, so it finds only rows that are together. */
  const state = [
    ...all("orders", "lines", "marks", "notes", "plain"),
    `select o.customer, o.id, l.id, m.label from orders o join lines l on l."order" = o.id join marks m on m.line = l.id order by 3`,
    `select n.id, o.customer from orders o join notes n on n."order" = o.id order by 1`,
    ...keys.map(
      (n) => `select count(*) from orders o join lines l on l."order" = o.id where customer = ${n}`,
    ),
  ];

  await t.test("an update moves a row with its followers", (t) =>
    same(
      t,
      [
        ...keys.map((n) => `update orders set customer = ${n}, total = total + 1 where id = 1 returning *`),
        ...keys.map((n) =>
          bound("update orders set customer = $1, code = $2 where id = $3", `${n}`, `x${n}`, "2"),
        ),
        "update orders set customer = 2 where customer = 6",
        "update orders set customer = 99 where id = 3",
        ...keys.map((n) => `update orders set customer = ${n}, code = 'c4' where id = 3`),
        "update orders set customer = 1 where id = 99",
        "update orders set body = (select string_agg(md5(n::text), '') from generate_series(1, 200000) n) where id = 1",
        ...[1, apart].map((n) => `update orders set customer = ${n} where id = 1 returning md5(body)`),
        "select md5(body) from orders where id = 1",
        "update orders set body = null where id = 1",
        ...state,
      ],
      7,
    ),
  );

  await t.test("a statement on several shards changes each row once", async (t) => {
    for (const level of ["read committed", "repeatable read", "serializable"]) {
      await same(t, [
        `begin isolation level ${level}`,
        "update orders set customer = customer % 6 + 1, total = total + 1",
        "update plain set team = team % 6 + 1, n = n + 1",
        "with moved as (update plain set team = team % 6 + 1, n = n + 1 returning *) select * from moved order by id",
        "update orders o set customer = p.team from plain p where p.id = o.id",
        "commit",
        `begin isolation level ${level}`,
        "update orders set customer = 1 where id = 1",
        "commit",
        `begin isolation level ${level}`,
        `update orders set customer = ${apart} where customer = 1`,
        `select id from orders where customer = ${apart} order by 1`,
        "commit",
        ...state,
      ]);
    }
  });

  await t.test("ON CONFLICT, MERGE and savepoints", (t) =>
    same(t, [
      "update plain set team = id",
      "insert into plain select n, n, 0 from generate_series(1, 7) n on conflict (team, id) do update set team = plain.team + 1",
      "merge into plain p using generate_series(1, 4) s on p.id = s when matched then update set team = s + 8",
      "begin",
      "update orders set customer = id",
      "savepoint a",
      "update orders set customer = 7 - id",
      "rollback to a",
      "update orders set customer = 2 where id = 1",
      "commit",
      ...state,
    ]),
  );

  await t.test("cascades change keys, also from a reference table", (t) =>
    same(t, [
      "update orders set customer = id",
      ...[1, 2, 3].map((n) => `update customers set id = id + 20 where id = ${n}`),
      "delete from customers where id = 4",
      ...state,
      "update customers set id = id - 20 where id > 20",
      "insert into customers values (4)",
      "update plain set team = id",
      "update teams set id = id + 100 where id in (1, 2, 5)",
      "delete from teams where id in (4, 6)",
      ...state,
      "update orders set customer = id",
    ]),
  );

  await t.test("a following row gets another parent, or its first", (t) =>
    same(
      t,
      [
        ...keys.map((n) => `update lines set "order" = ${n} where id = 11 returning *`),
        `update lines set "order" = "order" % 6 + 1`,
        `update lines set "order" = 99 where id = 12`,
        ...keys.map(
          (n) => `update notes set "order" = null where id = 2; update notes set "order" = ${n} where id = 2`,
        ),
        `update notes set "order" = id + 2`,
        ...state,
        `update lines set "order" = id / 10`,
      ],
      1,
    ),
  );

  await t.test("triggers fire once, and find the rows where they have gone", (t) =>
    same(t, [
      fn(
        "note() returns trigger",
        `begin insert into log (what) values (concat_ws(' ', tg_table_name, tg_when, tg_op, old.id, new.id)); return new; end`,
      ),
      fn(
        "recount() returns trigger",
        `begin
        insert into log (what) select concat_ws(' ', (select count(*) from orders where customer = old.customer),
          (select count(*) from orders where customer = new.customer), (select count(*) from lines where "order" = new.id));
        return null;
      end`,
      ),
      "create trigger a before insert or update or delete on orders for each row execute function note()",
      "create trigger b after insert or update or delete on orders for each row execute function note()",
      "create trigger c after update on orders for each row execute function recount()",
      "create trigger a after insert or update or delete on lines for each row execute function note()",
      ...keys.map((n) => `update orders set customer = ${7 - n} where id = 1`),
      "select what from log order by n",
      "drop function note, recount cascade",
      fn(
        "give(o bigint, c int, wanted text) returns text",
        `begin
        update orders set customer = c, code = wanted where id = o;
        return (select customer || ' ' || count(*) from orders join lines on "order" = orders.id where orders.id = o group by customer);
      exception when unique_violation or foreign_key_violation then return sqlstate;
      end`,
      ),
      ...keys.map((n) => `select give(1, ${n}, 'g${n}'), give(2, ${n}, 'c5'), give(3, ${n + 50}, 'c3')`),
      ...state,
    ]),
  );

  await t.test("a BEFORE trigger sets the key, also in partitions", async (t) => {
    await same(t, [
      `create table events (id int, day int, customer int not null references customers, unique (id, day)) partition by list (day);
    create table events_1 partition of events for values in (1);
    create table events_2 (customer int not null, day int, id int); alter table events attach partition events_2 for values in (2);
    create table visits (id int primary key, customer int not null references customers)`,
    ]);
    await place("shard_table('events', 'customer')", "shard_table('visits', 'customer')");
    await same(t, [
      "insert into events select n, 1, n from generate_series(1, 6) n",
      "update events set customer = customer % 6 + 1",
      "update events set customer = customer % 6 + 1, day = 2 where day = 1",
      "update events set customer = customer % 6 + 1, day = 1",
      ...all("events"),
      fn("choose() returns trigger", "begin new.customer := new.id % 6 + 1; return new; end"),
      "create trigger chooses before insert or update on events for each row execute function choose()",
      "create trigger chooses before insert or update on visits for each row execute function choose()",
      "insert into events values (11, 1, 1), (12, 2, 1), (13, 1, 2)",
      "insert into visits (id) values (1), (2), (3) returning *",
      "update visits set id = id + 10",
      ...all("events", "visits"),
      ...keys.map(
        (n) =>
          `select id from visits where customer = ${n} union all select id from events where customer = ${n} order by 1`,
      ),
    ]);
  });

  await t.test("a declared BEFORE trigger finds the rows of the new key", async (t) => {
    const trigger = (name: string, body: string): string =>
      `${fn(`${name}() returns trigger`, `begin ${body}; return new; end`)};
       create trigger ${name} before insert or update on seats for each row execute function ${name}()`;
    await same(t, [
      "create table rooms (k int primary key, name text unique); create table seats (k int not null, room text, found int)",
    ]);
    await place("shard_table('rooms', 'k')", "shard_table('seats', 'k')");
    await same(t, [
      "insert into rooms select n, 'r' || n from generate_series(1, 6) n",
      trigger("a_picks_key", "if new.room = 'r2' then new.k := 2; end if"),
      trigger("b_finds_room", "new.found := (select k from rooms where name = new.room)"),
    ]);
    await place("shard_function('b_finds_room()', null)");
    await same(t, [
      "insert into seats values (1, 'r1')",
      "update seats set k = 4, room = 'r4' where k = 1 returning *",
      "update seats set room = 'r2' where k = 4 returning *",
      "insert into seats values (4, 'r2') returning *",
    ]);
    // Where no call is possible, the declaration holds for the rows of the old key.
    await same(t, [
      `create or replace function b_finds_room() returns trigger language plpgsql as
         $$ begin update rooms set name = name where name = old.room; new.found := (select count(*) from seats where room = old.room);
           return new; end $$`,
      "delete from seats; insert into seats values (4, 'r4'), (1, 'r1')",
      "update seats set k = 2 where room = 'r4' returning *",
      "update seats set k = 2 where k = 1 returning *",
    ]);
  });

  await t.test("a row that moves may go on violating a NOT VALID foreign key", async (t) => {
    await same(t, ["create table guests (k int not null, id int primary key, team int)"]);
    await place("shard_table('guests', 'k')");
    await same(t, [
      "create table badges (guest int not null references guests, team int)",
      "insert into guests values (2, 1, 77), (2, 2, 20), (2, 3, null); insert into badges values (1, 77)",
      "alter table guests add foreign key (team) references teams initially deferred not valid",
      "alter table badges add foreign key (team) references teams not valid",
      ...["update guests set k = 4 where k = 2", "update guests set k = 1 where id = 1"],
      ...all("guests", "badges"),
    ]);
    await same(
      t,
      [
        "update guests set k = 2, team = 78 where id = 1",
        ...[
          "begin",
          "insert into guests values (2, 4, 77)",
          "update guests set k = 4 where id = 4",
          "commit",
        ],
      ],
      2,
    );
    await same(t, [
      "create table pairs (a int, b int, primary key (a, b)); create table paired (k int not null, a int, b int)",
      "insert into pairs values (1, 1); insert into paired values (2, 1, 1)",
    ]);
    await place("reference_table('pairs')", "shard_table('paired', 'k')");
    await same(
      t,
      [
        "alter table paired add foreign key (a, b) references pairs match full not valid",
        "update paired set k = 4, b = null where k = 2",
      ],
      1,
    );
    await one.query("begin; update guests set k = 2 where id = 2; set constraints all immediate");
    const direct = await servers[1]?.connect("", "app");
    await t.rejects(
      Promise.resolve(direct?.query("select from teams where id = 20 for update nowait")),
      { code: "55P03" },
      "an existing parent is locked on the new shard",
    );
    await Promise.all([one.query("rollback"), direct?.end()]);
  });

  await t.test("a key that a trigger has chosen isn't joined on the wrong shard", async (t) => {
    const update = `update visits set id = ${apart + 59} where customer = 1 and id = 60`;
    await same(t, ["insert into visits values (60, 1)"]);
    for (const sql of [
      `${update} returning (select id from customers c where c.id = visits.customer)`,
      `with v as (${update} returning *) select c.id from v join customers c on c.id = v.customer`,
    ]) {
      t.match(await errorsOf(sql), /C0A000.*"chooses"/, sql);
    }
    await same(t, [
      "update visits set id = id where id = 60 and customer = 1 returning (select id from customers c where c.id = visits.customer)",
      `with v as (${update} returning *) insert into plain select 3, id, customer from v`,
      ...all("visits", "plain"),
    ]);
  });

  await t.test("a trigger of a reference table finds the rows that its cascade has moved", (t) =>
    same(t, [
      "begin",
      "insert into teams select generate_series(201, 209); insert into plain select n, n, 0 from generate_series(201, 209) n",
      fn("bump() returns trigger", "begin update plain set n = n + 1 where team = new.id; return null; end"),
      "create trigger bumps after update on teams for each row execute function bump()",
      ...Array.from({ length: 9 }, (_, at) => `update teams set id = id + 100 where id = ${201 + at}`),
      "update teams set id = id + 100 where id > 300",
      ...all("plain"),
      "rollback",
    ]),
  );

  await t.test("stored values move whatever the session's settings are", (t) =>
    same(t, [
      "begin",
      "create table papers (customer int not null, body xml); insert into papers select n, 'a<b/>' from generate_series(1, 6) n",
      "set local xmloption = document",
      "alter table papers add foreign key (customer) references customers",
      "update papers set customer = 7 - customer",
      ...all("papers"),
      "rollback",
    ]),
  );

  await t.test("linked rows get their new key in one transaction, in any order", async (t) => {
    await same(t, [
      `create table projects (id int primary key, org int not null);
    create table tasks (id int primary key, org int not null, project int references projects on delete cascade)`,
    ]);
    await place("shard_table('projects', 'org')", "shard_table('tasks', 'org')");
    const [project, tasks] = [
      (org: number) => `update projects set org = ${org} where id = 1`,
      (org: number) => `update tasks set org = ${org} where project = 1`,
    ];
    const joined = "select t.id, t.org, p.org from tasks t join projects p on p.id = t.project order by 1";
    await same(t, [
      "insert into projects select n, n from generate_series(1, 6) n",
      "insert into tasks select n * 10 + m, n, n from generate_series(1, 6) n, generate_series(1, 2) m",
      ...keys.flatMap((n) => ["begin", project(7 - n), joined, tasks(7 - n), "commit"]),
      ...keys.flatMap((n) => ["begin", tasks(n), joined, project(n), "commit"]),
      `with p as (${project(1)}) ${tasks(1)}`,
      ...keys.map((n) => `update tasks set org = ${n}, project = ${n} where id = 21`),
      joined,
    ]);
    await same(t, [`update tasks set org = ${apart}, project = 99 where id = 11`], 1);
    for (const org of [apart, beside]) {
      for (const alone of [project(org), tasks(org), `${project(org)}; delete from projects where id = 1`]) {
        const errors = await errorsOf(alone);
        const [count] = (await one.query("select count(*)::int from tasks where id < 20")).rows;
        const hasCascaded = alone.includes("delete");
        t.match([errors, count], hasCascaded ? [/^$/, { count: 0 }] : [/23503/, { count: 2 }], alone);
        if (hasCascaded && org === apart) {
          await one.query(
            "insert into projects values (1, 1); insert into tasks values (11, 1, 1), (12, 1, 1)",
          );
        }
      }
    }
  });

  await t.test("a policy is checked with the rows of the new key", async (t) => {
    for (const server of servers) {
      await server.sql("create role member");
    }
    await same(t, [
      `create table members (org int not null, name text);
    create table docs (id int primary key, org int not null);
    create table pages (id int primary key, doc int not null references docs)`,
    ]);
    await place("shard_table('members', 'org')", "shard_table('docs', 'org')", "shard_table('pages', 'doc')");
    await same(
      t,
      [
        `insert into members values (1, 'ann'), (${apart}, 'ann')`,
        "insert into docs select n, n from generate_series(1, 6) n",
        "insert into pages values (1, 1), (2, 1)",
        "alter table docs enable row level security; alter table pages enable row level security",
        "create policy own on docs using (org in (select org from members where name = current_setting('app.name')))",
        "create policy own on pages using (exists (select from docs d where d.id = doc))",
        "grant select on members to member; grant select, update on docs, pages to member",
        "set app.name = 'ann'; set role member",
        ...keys.map((n) => `update pages set doc = ${n} where id = 2`),
        "reset role; revoke all on pages from member; set role member",
        ...keys.map((n) => `update docs set org = ${n} where id = 1`),
        "reset role",
        ...all("docs", "pages"),
      ],
      8,
    );
    if (Number(await servers[0]?.value("show server_version_num")) >= 180_000) {
      await same(
        t,
        [
          "update docs set org = 1 where id = 1; alter table docs add twice int generated always as (id * 2) virtual",
          "create policy small on docs as restrictive using (true) with check (twice is null or twice > 2 or not exists (select from members m where m.org = docs.org))",
          `set role member; update docs set org = ${apart} where id = 1`,
          ...all("docs"),
        ],
        1,
      );
    }
  });

  const codeOf = (pending: Promise<pg.QueryResult>): Promise<string> =>
    pending.then(
      ({ rowCount }) => `${rowCount} rows`,
      (error: { code: string }) => error.code,
    );

  const untilSomebodyWaits = () =>
    poll(
      async () =>
        (
          await Promise.all(
            servers.map((each) => each.value("select count(*) from pg_locks where not granted")),
          )
        ).some((count) => count !== "0"),
      { what: "a wait for a lock", timeoutMs: 60_000 },
    );

  await t.test("a concurrent writer doesn't miss the row", async (t) => {
    for (const key of [apart, beside]) {
      for (const sql of [
        "update orders set total = 0 where id = 1",
        "update orders set total = 0",
        "delete from lines where id = 11",
        "select from orders where id = 1 for update",
      ]) {
        await one.query("update orders set customer = 1 where id = 1");
        await one.query(`begin; update orders set customer = ${key} where id = 1`);
        const waiting = codeOf(two.query(sql));
        await untilSomebodyWaits();
        await one.query("commit");
        t.equal(await waiting, "40001", sql);
      }
      await one.query("update orders set customer = 1 where id = 1");
      await two.query(
        `begin; insert into lines values (${100 + key}, 1); update lines set n = 7 where id = 11`,
      );
      const moving = codeOf(one.query(`update orders set customer = ${key} where id = 1`));
      await untilSomebodyWaits();
      await two.query("commit");
      t.equal(await moving, "1 rows");
      const together = `select l.id from orders o join lines l on l."order" = o.id where customer = ${key} and (n = 7 or l.id = ${100 + key})`;
      t.equal(await codeOf(one.query(together)), "2 rows", "a follower that was being written moves along");

      await one.query("update orders set customer = 1 where id = 1");
      await one.query("begin isolation level repeatable read; select from orders where customer = 1");
      await two.query(`delete from lines where id = ${100 + key}`);
      const late = one.query(`update orders set customer = ${key} where customer = 1 and id = 1`);
      t.equal(await codeOf(late), "40001", "a snapshot that shows other followers");
      await one.query("rollback");
    }
  });

  await t.test("a write by id finds a row that moves to a shard which it has tried", async (t) => {
    const source = servers[Number(/s(\d)/.exec(places[apart - 1] ?? "")?.[1]) - 1];
    const blocker = await source?.connect("", "app");
    await one.query(`update orders set customer = ${apart} where id = 1`);
    await blocker?.query("begin; lock teams");
    // The shard of the key that it sets is tried first.
    const writing = codeOf(
      two.query("update orders set customer = 1 where id = 1 and exists (select from teams)"),
    );
    await untilSomebodyWaits();
    await one.query("update orders set customer = 1 where id = 1");
    await blocker?.query("rollback");
    t.equal(await writing, "1 rows");
  });
});
