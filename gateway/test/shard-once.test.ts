// needs: postgres
/** A statement over shards takes effect once and in its own order, or not at all. One plain server is the oracle. */
import { poll } from "@quorate/common";
import { type Test, test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const trigger = (name: string, body: string): string =>
  `create function ${name}() returns trigger language plpgsql as $$ begin ${body}; end $$`;

const copy = (table: string, data: string): Step => [
  wire.query(`copy ${table}`),
  wire.copyData(data),
  wire.copyDone(),
];

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("a statement takes effect once", async (t) => {
  const { same, errorsOf, onEach, servers, client } = await startTwins(t);
  const direct = await client();
  /** `keyed`: the tables that are sharded by "k". Only the sharded database has the function for that. */
  const define = async (t: Test, sql: string, ...keyed: string[]): Promise<void> => {
    await same(t, [sql]);
    const calls = keyed.map((table) => `quorate.shard_table('${table}', 'k')`);
    t.equal(await errorsOf(`select ${calls.join()}`), "");
  };
  const value = async (text: string): Promise<unknown> =>
    (await direct.query({ text, rowMode: "array" })).rows[0]?.[0];
  await define(t, "create table parents (k int not null, id int primary key)", "parents");
  await same(t, ["insert into parents values (1, 1), (2, 2), (4, 3)"]);

  await t.test("a row without a parent or a key is given to one shard", async (t) => {
    await define(t, "create table loose (k int not null, note text)", "loose");
    await same(t, [
      `create table kids (parent_id int references parents, note text); create table strays (note text);
        ${trigger("mend", "new.parent_id := nullif(new.parent_id, 0); return new")};
        create trigger mend before insert on kids for each row execute function mend();
        ${trigger("divert", "if new.k is null then insert into strays values (new.note); return null; end if; return new")};
        create trigger divert before insert on loose for each row execute function divert()`,
      "with i as (insert into kids values (0, 'c'), (2, 'd') returning note) select * from i order by 1",
      "with d as (delete from kids where note = 'x') insert into kids select 0, 'e'",
      "select * from kids order by note",
      "with i as (insert into loose values (null, 'a'), (2, 'b') returning note) select * from i",
      "with i as (insert into loose (note) values ('c') returning 1), j as (insert into loose values (4, 'd')) table i",
      "select * from strays order by 1",
    ]);
    await same(t, ["with i as (insert into kids values (77, 'f'), (2, 'g') returning 1) select * from i"], 1);
  });

  await t.test("a try by id leaves nothing behind", async (t) => {
    await define(t, "create table stock (k int not null, x int)", "stock");
    await same(t, [
      `insert into stock values (1, 0), (2, 0), (4, 0); create table log (what text);
        ${trigger("log_it", "insert into log values (tg_op); return null")};
        create trigger log_it after update or delete on stock for each statement execute function log_it()`,
      "select * from parents where k = 1",
    ]);
    await same(t, [
      "update stock set x = 2 where k = (select k from parents where id = 3)",
      "delete from stock using parents where parents.k = stock.k and parents.id = 99",
      "select * from log",
      "select * from stock order by k",
    ]);
  });

  await t.test("a row that a trigger skips ends the search for its id", async (t) => {
    await define(t, "create table docs (k int not null, id int primary key)", "docs");
    await same(t, [
      `insert into docs values (1, 1); ${trigger("keep", "insert into log values ('kept'); return null")};
        create trigger keep before delete on docs for each row execute function keep()`,
    ]);
    // A further try would fail after the first one has committed.
    const lockers = await Promise.all(servers.slice(1).map((server) => server.connect("", "app")));
    await same(t, ["select * from docs where id = 1", "set lock_timeout = 100"]);
    await Promise.all(lockers.map((locker) => locker.query("begin; lock docs")));
    await same(t, [...Array.from({ length: 4 }, () => bound("delete from docs where id = $1", "1"))]);
    await Promise.all(lockers.map((locker) => locker.end()));
    await same(t, ["reset lock_timeout", "select count(*) from log", "delete from log"]);
    await same(t, [
      "drop trigger keep on docs; insert into docs values (4, 2)",
      "delete from docs where id = 2",
    ]);
  });

  await t.test(
    "a statement trigger with large transition tables fires on each shard, if it may",
    async (t) => {
      const sql = "create table counters (k int primary key, v int); create table history (k int, v int)";
      await define(t, `${sql}; create table journal (k int, was int, v int)`, "counters", "history");
      const on = (event: string, body: string): string =>
        `drop function if exists fired cascade; ${trigger("fired", `${body}; return null`)};
       create trigger fired after ${event} for each statement execute function fired()`;
      const added = "insert on counters referencing new table as added";
      const changed = "update on counters referencing old table as olds new table as added";
      await same(t, [
        on(
          "insert or update on counters",
          "if current_setting('app.frozen', true) = 'on' then raise 'frozen'; end if",
        ),
        "insert into counters values (1, 1), (2, 2), (4, 4)",
        "update counters set v = v + 1",
        on(changed, "insert into journal select k, o.v, a.v from olds o join added a using (k)"),
        "update counters set v = v + 1",
        "select * from journal order by k",
        on("truncate on counters", "raise notice 'emptied'"),
        "truncate counters",
        on(added, "insert into history select k, v from added where v > 1"),
        copy("counters from stdin", "1\t1\n2\t2\n4\t4\n"),
        "select * from history order by k",
      ]);
      const ofAllRows = [
        "insert into journal values (0)",
        "insert into journal select count(*) from added",
        "insert into journal select k from added limit 1",
        "insert into journal select k from added union all select 0",
        "insert into journal select a.k from added a join added b using (v)",
        "insert into journal select n from generate_series(1, 3) n left join added on k = n",
        "insert into journal select (select max(k) from added) from added",
        "if (select count(*) from added) > 20 then raise 'too many'; end if",
        "perform pg_notify('counters', random()::text)",
      ];
      const pairs = [
        "olds o join added a using (v)",
        "olds o, added a",
        "added a where not exists (select from olds where v = a.v)",
      ];
      const others = [
        ...ofAllRows.map((body) => [
          on(added, body),
          "insert into counters select n, 1 from generate_series(11, 40) n",
        ]),
        ...pairs.map((rows) => [
          on(changed, `insert into journal select a.k from ${rows}`),
          "update counters set v = v * 2",
        ]),
      ] as [string, string][];
      for (const [definition, write] of others) {
        const fails = Number(definition.includes("too many"));
        await same(t, ["begin", definition, write], fails);
        await same(t, [...(fails ? [] : ["select count(*), max(k) > 0 from journal"]), "rollback"]);
      }
      await same(t, [
        `alter table counters add filling text, alter filling set default repeat('x', 40000);
       update counters set filling = repeat('x', 400000)`,
      ]);
      for (const [definition, write] of others) {
        // With the name of a sharded table, a trigger gets fewer rows.
        await direct.query(definition.replace(" begin ", " declare unused history; begin "));
        t.match(await errorsOf(write), /0A000/, `with large rows: ${definition}`);
      }
      await same(t, ["select count(*) from counters", "select count(*) from journal"]);
    },
  );

  await t.test("the action of a foreign key counts as a part of its statement", async (t) => {
    await define(
      t,
      "create table shelves (k int primary key, n int, unique (k, n)); create table wipes (k int not null)",
      "shelves",
      "wipes",
    );
    const on = (event: string, body: string): string =>
      `drop function if exists tally cascade; ${trigger("tally", `${body}; return null`)};
       create trigger tally ${event} for each statement execute function tally()`;
    // All books together are more than the gateway collects for a statement trigger.
    await same(t, [
      `create table books (k int not null, n int, id int, sequel int, primary key (k, id),
         foreign key (k, n) references shelves (k, n) on delete cascade on update cascade,
         foreign key (k, sequel) references books on delete cascade, filling text default repeat('x', 600000));
       create table tallies (n bigint)`,
      "insert into shelves select n, 0 from generate_series(1, 12) n",
      "insert into books select k, 0, id, nullif(id - 1, 0) from generate_series(1, 12) k, generate_series(1, 2) id",
    ]);
    const counts = "raise notice '%', (select count(*) from gone)";
    const deleted = "after delete on books referencing old table as gone";
    const updated = "after update on books referencing old table as gone";
    for (const [event, body, text] of [
      [deleted, counts, "delete from shelves"],
      [deleted, counts, "with d as (delete from shelves returning k) select count(*) from d"],
      [deleted, counts, "do 'begin delete from shelves; end'"],
      [updated, counts, "update shelves set n = 1"],
      [updated, counts, "update shelves set k = k + 100"],
      ["before delete on books", "insert into tallies values (0)", "delete from shelves"],
    ] as const) {
      await direct.query(on(event, body));
      t.match(await errorsOf(text), /0A000.*would fire more than once/, text);
    }
    await direct.query("drop function tally cascade");
    const undone = (...steps: string[]) => [
      "begin",
      ...steps,
      "select * from tallies order by 1",
      "rollback",
    ];
    await same(t, [
      on(deleted, "insert into tallies select count(*) from gone"),
      // All shards run the first statement, but only one has a row for it.
      ...undone("delete from shelves where k + 0 = 2", "delete from shelves where k = 4"),
      ...undone("delete from books where k = 2 and id = 1"),
      `${trigger("wipe", "delete from shelves where k = new.k; return null")};
        create trigger wipe after insert on wipes for each row execute function wipe()`,
      ...undone("insert into wipes values (1), (2), (4)"),
      on(deleted, "insert into tallies select k from gone"),
      ...undone("delete from shelves"),
    ]);

    await same(t, ["create table owners (id int primary key)"]);
    await direct.query("select quorate.reference_table('owners')");
    await define(t, "create table sums (k int not null, n bigint)", "sums");
    await same(t, [
      "insert into owners select generate_series(1, 12); alter table books add foreign key (k) references owners on delete cascade",
    ]);
    const listener = await client();
    const heard: unknown[] = [];
    listener.on("notification", ({ payload }) => heard.push(payload));
    await listener.query("listen books");
    const [ofOneKey, ofAll] = ["delete from owners where id = 2", "delete from shelves"];
    for (const body of [
      "if exists (select from gone where id > 5) then raise 'held'; end if",
      "if (select count(*) from gone where id > 5) > 0 then raise 'held'; end if",
      "if exists (select from gone group by k having sum(id) > 5) then raise 'held'; end if",
      "if exists (select from gone) then notify books; end if",
      "perform pg_notify('books', 'gone')",
      "insert into sums select k, sum(id) from gone group by k",
      "insert into tallies select count(*) from gone group by k",
    ]) {
      const shown = "select * from sums order by 1";
      await same(t, [on(deleted, body), ...undone(ofOneKey, shown), ...undone(ofAll, shown)]);
    }
    await same(t, [
      on(deleted, "if (select count(*) from gone) > 2 then raise 'too many'; end if"),
      ...undone(ofOneKey),
    ]);
    await same(
      t,
      [on(deleted, "if exists (select from gone where id = 2) then raise 'held'; end if"), ofOneKey],
      1,
    );
    for (const body of ["insert into tallies select count(*) from gone", counts]) {
      await same(t, [on(deleted, body), ...undone(ofOneKey)]);
    }
    for (const [event, body, text] of [
      [deleted, "insert into tallies select count(*) from gone", ofAll],
      [deleted, counts, ofAll],
      [deleted, "if not exists (select from gone where k = 2) then notify books; end if", ofAll],
      [deleted, "perform pg_notify('books', sum(k)::text) from gone", ofAll],
      [deleted, "insert into tallies select count(*) from gone group by id", ofAll],
      [
        deleted,
        "if exists (select from gone where k = 1) and exists (select from gone where k = 2) then raise 'both'; end if",
        ofAll,
      ],
      [
        "after update on books referencing new table as moved",
        "insert into tallies select count(*) from moved group by k",
        "update books set k = 1, id = 10 * k + id, sequel = null",
      ],
    ] as const) {
      await direct.query(on(event, body));
      t.match(await errorsOf(text), /0A000.*would fire more than once/, body);
    }
    await direct.query(on(deleted, "notify books, 'gone'"));
    await direct.query(ofOneKey);
    await direct.query(`${ofAll}; notify books, 'end'`);
    await poll(async () => heard.includes("end"), { what: "the notifications", timeoutMs: 60_000 });
    t.same(heard, ["gone", "gone", "end"], "each transaction delivers it once");
    await listener.end();
  });

  await t.test("each trigger of a reference table gives its notices once", async (t) => {
    await same(t, ["create table colours (id serial primary key, name text)"]);
    await direct.query("select quorate.reference_table('colours')");
    await same(t, [
      `${trigger("say", "raise notice '% %', tg_level, new.name; return new")};
        create trigger a before insert or update on colours for each row when (new.name <> 'pink') execute function say();
        create trigger b after insert or update on colours for each row execute function say();
        create trigger c after insert or update on colours for each statement execute function say()`,
      "insert into colours values (101, 'red'), (102, 'red')",
      "insert into colours (name) values ('green')",
      bound("update colours set name = $1 where id = 101", "blue"),
      copy("colours from stdin", "103\tgrey\n"),
      "create trigger d before insert on colours for each statement execute function say()",
      copy("colours (name) from stdin", "pink\n"),
    ]);
  });

  await t.test("a cursor over one table moves backward without SCROLL", async (t) => {
    const moves = ["fetch all c", "fetch prior c", "move backward all c", "fetch 2 c", "close c"];
    const queries = ["select 0 * k from parents", "select 0 * k from parents limit 2 offset 1"];
    await same(t, [
      "begin",
      ...queries.flatMap((each) => [`declare c cursor for ${each}`, ...moves]),
      "commit",
    ]);
    await same(t, ["declare c cursor with hold for select 0 * k from parents", ...moves]);
    for (const cursor of [
      "no scroll cursor for select 1 from parents",
      "cursor for select 1 from parents for update",
    ]) {
      await same(t, ["begin", `declare c ${cursor}`, "fetch 2 c", "fetch prior c", "rollback"], 1);
    }
  });

  await t.test("row triggers take effect in the order of the rows", async (t) => {
    const columns = "(k int not null, x int check (x < 900), n int generated by default as identity)";
    await define(
      t,
      `create table readings ${columns}; create table staged (k int, x int)`,
      "readings",
      "staged",
    );
    const body = `insert into latest values (1, new.x) on conflict (id) do update set x = excluded.x, seen = latest.seen || excluded.x;
      insert into trail (x) values (new.x); return null`;
    const shown = ["select * from latest", "select array_agg(x order by id) from trail"];
    await same(t, [
      `create table latest (id int primary key, x int, seen int[] default '{}'); create table trail (id serial, x int);
        ${trigger("keep_latest", body)};
        create trigger keep_latest after insert on readings for each row when (new.x <> 3) execute function keep_latest()`,
      "insert into readings values (2, 1, 0), (1, 2, 0), (4, 3, 0), (4, 4, 0), (2, 5, 0), (1, 6, 0), (2, 7, 0) returning x",
      bound("insert into readings values ($1, 8, 0), ($2, 9, 0)", "4", "1"),
      "insert into readings select (array[4, 2, 1])[n % 3 + 1], n, 0 from generate_series(10, 19) n",
      ...shown,
      "insert into staged values (4, 20), (1, 21), (2, 22), (1, 23)",
      "insert into readings select k, x, 0 from staged order by x desc",
      copy(
        "readings from stdin (format csv, header)",
        "k,x,n\n4,30,0\n2,31,0\n2,32,0\n1,33,0\n4,34,0\n1,35,0\n",
      ),
      copy("readings (k, x) from stdin", "4\t40\n1\t41\n2\t42\n1\t43\n"),
      "select x, n from readings where x >= 40 order by x",
      ...shown,
    ]);
    const faulty = ["4\t50\t0\n1\t51\t0\n2\t52\t0\n2\t999\t0\n", "4\t50\t0\n1\t51\t0\nx\t52\t0\n"];
    await same(t, [...faulty.map((data) => copy("readings from stdin", data)), ...shown], 2);
  });

  await t.test("a load isn't written in runs if its triggers only compute", async (t) => {
    await define(
      t,
      "create table mails (k int not null, mail text); create table said (id serial, mail text)",
      "mails",
    );
    const helper = (body: string): string =>
      `create or replace function clean(t text) returns text language plpgsql as $$ begin ${body}; return lower(t); end $$`;
    await same(t, [
      `${helper("null")}; create function tidy(t text) returns text language sql return clean(trim(both from t));
        ${trigger("cleaned", "new.mail := tidy(new.mail); return new")};
        create trigger cleaned before insert on mails for each row execute function cleaned()`,
    ]);
    const rows = Array.from({ length: 20 }, (_, at) => [1 + (at % 2), `M${at}`]);
    for (const [body, statements] of [
      ["null", 1],
      ["perform pg_notify('mails', 'new')", 1],
      ["perform pg_notify('mails', t)", 10],
      ["notify mails, 'one'; notify mails, 'other'", 10],
      ["insert into said (mail) values (t)", 10],
    ] as const) {
      for (const load of [
        copy("mails from stdin", rows.map((row) => `${row.join("\t")}\n`).join("")),
        `insert into mails values ${rows.map(([k, mail]) => `(${k}, '${mail}')`)}`,
      ]) {
        await same(t, [`${helper(body)}; delete from mails`, load, "select * from mails order by 2"]);
        // The runs of an INSERT share one command id, as its rows do on one server. Those of COPY have one each.
        const ids = typeof load === "string" ? 1 : statements;
        t.same(await onEach("select count(distinct cmin::text)::int from mails"), [ids, ids, 0], body);
      }
    }
    await same(t, ["select array_agg(mail order by id) from said"]);
  });

  await t.test("FOUND is never true for a row that was skipped", async (t) => {
    await define(t, "create table marks (k int not null, x int); create table seen (x int)", "marks");
    await same(t, [
      `${trigger("skip", "return case when new.x > 0 then new end")};
        create trigger skip before insert on seen for each row execute function skip();
        ${trigger("note_found", "insert into seen values (new.x); new.x := found::int; return new")};
        create trigger note_found before insert on marks for each row execute function note_found()`,
      "insert into marks values (1, 0), (1, 5), (2, 5)",
      "insert into marks values (2, 0) returning x",
    ]);
    const merge = `merge into marks m using (values (1, 5), (2, 0)) s (k, x) on m.k = s.k and false
      when not matched then insert values (k, x)`;
    await same(t, [merge]);
    // Rows of a table take no turns, so the trigger of the single table fires late.
    t.match(
      await errorsOf("insert into marks select k, 0 from marks where k = 2 or x > 0"),
      /0A000.*has skipped a row/,
    );
    await same(t, [
      `${trigger("note_found", "perform; new.x := -found::int; insert into seen values (new.x); return new")}`.replace(
        "create",
        "create or replace",
      ),
      "insert into marks values (2, 0)",
      // Here FOUND is about a later statement.
      trigger(
        "note_found",
        "if new.x = 0 then insert into seen values (new.x); end if; new.x := 1; perform; new.x := found::int + 6; return new",
      ).replace("create", "create or replace"),
      "insert into marks values (2, 0)",
      "select * from marks order by k, x",
    ]);
  });

  await t.test("a block's variables mean the same on all shards", async (t) => {
    const collation =
      "create collation caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)";
    await same(t, ["create temporary table scratch (t text); drop table scratch"]);
    await define(t, `${collation}; create table labels (k int not null, e text, t text, n int)`, "labels");
    const block = (variable: string, body: string): string =>
      `do $$ declare ${variable}; begin ${body}; end $$`;
    const table = "o oid := 'labels'::regclass";
    await same(t, [
      "insert into labels (k, e) values (1, 'a'), (2, 'b'), (4, 'c')",
      block(table, "update labels set t = o::regclass::text"),
      block("v text collate caseless := 'B'", "update labels set n = 1 where e = v"),
      block("v text[] collate caseless := '{C}'", "update labels set n = 2 where e = any (v)"),
      block("v text collate caseless := 'B'", `update labels set n = 3 where e collate "C" = v`),
      block("o oid := 7", "update labels set n = n + o::int"),
      "select * from labels order by k",
    ]);
    // The ids of types are the same on all shards.
    await same(t, [
      "do $$ declare o oid := 'int8'::regtype; begin update labels set t = coalesce(o, 0)::regtype || format_type(o, null); end $$",
      "select distinct t from labels",
    ]);
    for (const id of ["coalesce(o, 0)::regclass::text", "pg_describe_object('pg_class'::regclass, o, 0)"]) {
      t.match(await errorsOf(block(table, `update labels set t = ${id}`)), /QR012|0A000/, id);
    }
  });

  await t.test("a rebuilt unique index is compared over shards", async (t) => {
    const normal = (body: string): string =>
      `create or replace function normal(text) returns text immutable language plpgsql as 'begin return ${body}; end'`;
    await define(t, "create schema own; create table own.people (k int not null, email text)", "own.people");
    await same(t, [
      `insert into own.people values (2, 'a'), (4, 'A'); ${normal("$1")}`,
      "create unique index people_email on own.people (public.normal(email))",
      "reindex table own.people",
      "reindex index concurrently own.people_email",
      normal("lower($1)"),
      "vacuum full own.people",
    ]);
    for (const text of [
      "reindex index own.people_email",
      "begin; reindex table own.people; commit",
      "reindex schema own",
      "create function rebuild() returns void language plpgsql as 'begin reindex table own.people; end'; select rebuild()",
      "begin; do $$ begin reindex index own.people_email; end $$",
      "reindex table concurrently own.people",
      "alter table own.people add r float8 default random()",
    ]) {
      t.match(await errorsOf(text), /23505/, text);
      await errorsOf("rollback");
    }
    const warnings: unknown[] = [];
    const alone = await (servers[2] as (typeof servers)[0]).connect("", "app");
    alone.on("notice", ({ message }) => warnings.push(message));
    await alone.query("reindex table own.people").finally(() => alone.end());
    t.match(warnings, [/not compared with the other shards/]);
    await same(t, [
      `drop index own.people_email; create function email_of(own.people) returns text immutable language sql as 'select $1.email'`,
      "create unique index on own.people (email_of(people))",
    ]);
    t.match(await errorsOf("alter table own.people alter email type text using lower(email)"), /23505/);
    await same(t, ["select * from own.people order by k"]);
  });

  await t.test("a load without the checks of foreign keys leaves no row apart from its parent", async (t) => {
    await same(t, [
      "create table items (k int not null, parent_id int references parents on delete cascade)",
    ]);
    await Promise.all(servers.map((server) => server.sql("alter role app superuser")));
    const replica = "set local session_replication_role = replica";
    const triggers = (verb: string, table: string): string => `alter table ${table} ${verb} trigger all`;
    for (const [off, on] of [
      [replica, ""],
      [triggers("disable", "items"), triggers("enable", "items")],
    ]) {
      for (const load of [
        "insert into items values (2, 1)",
        "insert into items values (1, 99), (2, 99), (4, 99); insert into parents values (1, 99)",
        "insert into items values (2, 7); insert into parents values (1, 7)",
        "insert into items values (2, 2); update items set parent_id = 3",
      ]) {
        t.match(await errorsOf(`begin; ${off}; ${load}; ${on}; commit`), /23503/, `${off}; ${load}`);
        await errorsOf("rollback");
      }
    }
    t.match(await errorsOf(`begin; ${replica}; insert into items values (1, 99), (2, 99); commit`), /23503/);
    await errorsOf("rollback");
    await same(t, [
      `begin; ${replica}; insert into items values (2, 7), (4, 8), (1, 9); savepoint s; insert into items values (4, 99);
        rollback to s; delete from items where k = 1; insert into parents values (2, 7), (4, 8); commit`,
      "delete from parents where id = 7",
      "select * from items",
    ]);

    // As pg_restore --disable-triggers does, each statement is a transaction.
    const warnings: unknown[] = [];
    const loader = await client();
    loader.on("notice", ({ message }) => warnings.push(message));
    const restore = async (table: string, rows: string): Promise<void> => {
      for (const text of [
        triggers("disable", table),
        `insert into ${table} ${rows}`,
        triggers("enable", table),
      ]) {
        await loader.query(text);
      }
    };
    const many = "select n % 7, n from generate_series(1000, 1099) n";
    await restore("items", many);
    await restore("parents", many);
    t.match(warnings, { length: 1, 0: /"items" have no parent in "parents" yet/ });
    t.equal(
      await value("select count(*)::int from items join parents on id = parent_id where id >= 1000"),
      100,
    );

    await restore("items", "values (2, 20), (1, null)");
    await t.rejects(restore("parents", "values (4, 20)"), { code: "23503", detail: /20.* s2, .* s3/ });
    const inBlock = `do $$ begin execute '${triggers("enable", "parents")}'; end $$`;
    await t.rejects(loader.query(inBlock), { code: "23503" }, "also in a block");
    await loader.query("delete from items where k = 2 and parent_id = 20; insert into items values (4, 20)");
    await t.resolves(loader.query(triggers("enable", "parents")), "after the row has got its parent's key");
    await t.rejects(
      restore(
        "parents",
        "values (1, 21); delete from parents where id = 20; insert into parents values (2, 20)",
      ),
      { code: "23503" },
      "an id that is used again for another key",
    );
    await loader.query(`delete from items where parent_id = 20; ${triggers("enable", "parents")}`);
  });

  await t.test("a sharded table is logged, so that no crash empties a part of it", async (t) => {
    await direct.query(`create unlogged table hens (k int primary key); create unlogged table eggs (k int primary key references hens);
      alter table hens add foreign key (k) references eggs deferrable initially deferred;
      select quorate.shard_table('eggs', 'k'), quorate.shard_table('hens', 'k')`);
    await direct.query(`alter table eggs set unlogged; alter table hens set unlogged;
      create table nests (k int) partition by list (k); select quorate.shard_table('nests', 'k');
      create unlogged table nest partition of nests default`);
    await direct.query("insert into hens values (1), (2), (4); insert into eggs values (1), (2), (4)");
    t.same(await onEach("select count(*)::int from pg_class where relpersistence = 'u'"), [0, 0, 0]);
    t.match(await errorsOf("insert into eggs values (5)"), /23503/, "its foreign keys are as they were");
    t.equal(await value("select count(*)::int from hens join eggs using (k)"), 3);
    await direct.query("insert into nests values (1), (2); create publication nests for table nests");
    t.equal(
      await errorsOf("update nests set k = k; delete from nests"),
      "",
      "it needs no primary key if it is published",
    );
  });
});
