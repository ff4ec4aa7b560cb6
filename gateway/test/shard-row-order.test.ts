// needs: postgres
/**
 * Writes whose rows no trigger of ours can follow one by one: COPY, partitions, a write in WITH, and a replica's session.
 * One plain server is the oracle.
 */
import { codeOf, poll } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import { type Test, test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const copy = (target: string, data: string): Step => [
  wire.query(`copy ${target}`),
  wire.copyData(data),
  wire.copyDone(),
];

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("the rows of a write on several shards", async (t) => {
  const { same, errorsOf, client, onEach, servers } = await startTwins(t, { asSuperuser: true });
  const define = async (t: Test, tables: Record<string, string>): Promise<void> => {
    for (const [name, columns] of Object.entries(tables)) {
      await same(t, [`create table ${name} ${columns}`]);
      t.equal(await errorsOf(`select quorate.shard_table('${name}', 'k')`), "");
    }
  };
  await same(t, [
    `create table trail (id serial, what text);
      create function note() returns trigger language plpgsql as $$ begin
        insert into trail (what) values (concat_ws(' ', tg_when, new.x)); return case when new.x <> 13 then new end; end $$;
      create function nothing() returns trigger language plpgsql as 'begin return new; end'`,
  ]);
  const shown = "select array_agg(what order by id) from trail; delete from trail";

  await t.test("COPY fires triggers in the order of its lines", async (t) => {
    await define(t, {
      replies: "(k int not null, id int primary key, x int, up int references replies, body text)",
      drawn:
        "(k int not null, id int unique, x int, up int references drawn (id), n int generated always as identity)",
      parted: "(k int not null, id int, x int) partition by list (id)",
      plain: "(k int not null, x int)",
    });
    await same(t, [
      `create table odd (x int, id int, k int not null); alter table parted attach partition odd for values in (1, 3, 5);
        create table even partition of parted default;
        create trigger whole after insert on parted referencing new table as new_rows for each statement execute function nothing();
        create trigger note after insert on plain for each row execute function note()`,
      ...["replies", "drawn", "parted"].map(
        (
          table,
        ) => `create trigger first before insert on ${table} for each row when (new.x > 10) execute function note();
          create trigger last after insert on ${table} for each row when (new.x <> 12) execute function note()`,
      ),
    ]);
    const lines = "2,1,11,6\n1,2,12,\n4,3,13,\n4,4,4,\n1,5,15,2\n2,6,6,\n1,7,7,\n";
    for (const step of [
      copy("replies (k, id, x, up) from stdin csv", lines),
      copy("drawn (k, id, x, up) from stdin (format csv, header)", `k,id,x,up\n${lines}`),
      copy("parted from stdin csv", lines.replace(/,\d?$/gm, "")),
      copy(
        "replies from stdin (format csv, header) where x <> 2",
        'head\n4,21,1,,"a\nb\nc"\n4,22,2,,\n1,23,3,,"d\ne"\n2,24,4,,\n4,25,5,,\n1,26,6,,\n',
      ),
    ]) {
      await same(t, [step, shown]);
    }
    const values = "values (2, 2, 1), (1, 4, 2), (4, 1, 3), (2, 6, 4), (1, 8, 5)";
    await same(t, [`insert into parted ${values}`, shown]);
    await same(t, [`with i as (insert into parted ${values} returning x) select count(*) from i`, shown]);
    const many = Array.from({ length: 600 }, (_, at) => `${(at * at) % 11},${1000 + at},${at}\n`).join("");
    await same(t, [copy("replies (k, id, x) from stdin csv", many), shown]);
    await same(t, [copy("replies (k, id, x) from stdin csv", "2,31,11\n1,32,12\n2,x,1\n"), shown], 1);
    await same(t, [
      "begin",
      "insert into replies values (1, 41, 1), (2, 42, 2)",
      "insert into plain values (4, 3), (2, 4), (4, 5), (1, 6)",
      copy("plain from stdin csv", "2,7\n2,8\n4,9\n2,10\n1,11\n"),
      "commit",
      shown,
    ]);
  });

  await t.test("the effects of home's own rows keep their order at any size", async (t) => {
    await same(t, [
      `create table bulk (id serial, x int, filling text);
        create function fill() returns trigger language plpgsql as $$ begin
          begin
            insert into bulk (x, filling) values (new.x, repeat('x', case new.k when 1 then 100000 else 1 end));
            perform 1 / (new.x % 7);
          exception when division_by_zero then null;
          end;
          return null;
        end $$;
        create function fill_all() returns trigger language plpgsql as $$ begin
          insert into bulk (x, filling) select x, repeat('x', 100000) from new_rows where k = 1; return null; end $$`,
    ]);
    await define(t, {
      loaded: "(k int not null, id int primary key, x int, up int references loaded, n serial)",
      whole: "(k int not null, x int)",
    });
    const rows = Array.from({ length: 500 }, (_, x) => [[2, 4][x % 11] ?? 1, x]);
    const lines = rows.map(([k, x]) => `${k},${x},${x},${x}\n`);
    const filled =
      "select array_agg(x order by id), sum(length(filling)) from bulk; truncate bulk; delete from loaded";
    const few = copy("loaded (k, id, x, n) from stdin csv", lines.slice(0, 30).join(""));
    await same(t, [
      `create trigger fill after insert on loaded for each row execute function fill();
        create trigger never after insert on whole for each row when (false) execute function fill();
        create trigger fill after insert on whole referencing new table as new_rows for each statement execute function fill_all()`,
      copy("loaded (k, id, x, n) from stdin csv", lines.join("")),
      filled,
      copy("whole from stdin csv", rows.map((row) => `${row}\n`).join("")),
      filled,
    ]);
    // The gateway fills this COPY, and sends it in two batches.
    const padded = Array.from({ length: 50 }, (_, x) => `${[1, 4, 2][x % 3]},${x}${" ".repeat(100_000)}\n`);
    await define(t, {
      batched:
        "(k int not null, x int, id int generated always as identity primary key, up int references batched)",
    });
    await same(t, [
      "create trigger fill after insert on batched for each row execute function fill()",
      [
        wire.query("copy batched (k, x) from stdin csv"),
        ...padded.map((line) => wire.copyData(line)),
        wire.copyDone(),
      ],
      filled,
    ]);
    // Home has made its parcels when a later shard finds that a parent is missing.
    const failing = "insert into loaded values (1, 1, 1, null, 1), (4, 2, 2, 99, 2)";
    await same(t, ["begin; savepoint a", failing, "rollback to a", few, "commit", filled], 1);
  });

  await t.test("that also holds for MERGE and for writes in WITH", async (t) => {
    await define(t, { merged: "(k int not null, x int)", second: "(k int not null, x int)" });
    // Home's rows have 35 MB of effects.
    const source = (count: number): string =>
      `select case x % 11 when 0 then 2 when 1 then 4 else 1 end, x from generate_series(1, ${count}) x`;
    const merge = (count: number): string =>
      `merge into merged m using (${source(count)}) s (k, x) on m.k = s.k and m.x = -s.x
        when not matched then insert values (s.k, s.x)`;
    const filled = "select array_agg(x order by id), sum(length(filling)) from bulk; truncate bulk";
    const values = Array.from({ length: 500 }, (_, x) => `(${[2, 4][x % 11] ?? 1}, ${x})`);
    await same(t, [
      "create trigger fill after insert on merged for each row execute function fill()",
      // On one server the order of MERGE depends on its plan. A nested loop has that of the source.
      "set enable_hashjoin = off; set enable_mergejoin = off",
      merge(500),
      filled,
      `with i as (insert into merged values ${values} returning x) select count(*) from i`,
      filled,
      `begin; savepoint a; ${merge(20)}; rollback to a; ${merge(30)}; ${merge(12)}; commit`,
      filled,
    ]);
    // One server fires the BEFORE triggers of both writes before any AFTER trigger.
    const first = "insert into merged values (1, 1), (2, 2), (1, 3), (4, 4), (1, 5) returning k, x";
    await same(t, [
      "drop trigger fill on merged; reset enable_hashjoin; reset enable_mergejoin",
      ...["merged", "second"].map(
        (table) => `create trigger first before insert on ${table} for each row execute function note();
          create trigger last after insert on ${table} for each row execute function note()`,
      ),
      `with a as (${first}), b as (insert into second values (4, 6), (1, 7), (2, 8), (1, 9) returning x)
        select (select count(*) from a), (select count(*) from b)`,
      shown,
      `with a as (${first}) insert into second select k, x + 20 from a order by x desc`,
      shown,
    ]);
  });

  await t.test("BEFORE triggers see the earlier rows of a MERGE, and of an INSERT in WITH", async (t) => {
    await define(t, {
      counted:
        "(k int not null, x int, seen text, up int, primary key (k, x), foreign key (k, up) references counted)",
    });
    await same(t, [
      `create function count_rows() returns trigger language plpgsql as $$ begin
          perform set_config('app.n', current_setting('app.n') || ' ' || coalesce(new.x, old.x), true);
          if tg_op = 'DELETE' then return old; end if;
          new.seen := (select count(*) from counted) || ':' || current_setting('app.n');
          insert into trail (what) values (new.seen);
          return case when 100 / (new.x - 99) is not null and new.x <> 3 then new end; end $$;
        create function starts() returns trigger language plpgsql as $$ begin
          insert into trail (what) values (concat_ws(' ', tg_when, tg_op, current_setting('app.n'), (select count(*) from counted)));
          return null; end $$;
        create function counted_before() returns bigint stable language plpgsql as 'begin return (select sum(k) from counted); end';
        insert into counted values (2, 5), (1, 7);
        create trigger first before insert or update or delete on counted for each row execute function count_rows();
        create trigger last after insert on counted for each row execute function note()`,
    ]);
    const values = "values (4, 1), (1, 2), (2, 3), (2, 4), (2, 5), (4, 6), (1, 7), (1, 8)";
    const insert = `insert into counted ${values} on conflict do nothing returning x, seen`;
    const upsert = `insert into counted ${values} on conflict (k, x) do update set up = 0 * null returning x, seen`;
    const merge = `merge into counted c using (${values}) s (k, x) on c.k = s.k and c.x = s.x
      when matched and s.x = 5 then delete when matched then update set seen = ''
      when not matched then insert values (s.k, s.x) returning merge_action(), s.x, c.seen`;
    const removal = `merge into counted c using (${values}) s (k, x) on c.x = s.x when matched then delete returning c.x`;
    const fromJson = `with i as (insert into counted (k, x) select k, x from json_to_recordset($1) r (k int, x int) returning *)
      select json_agg(i), (select count(*) from counted) from i`;
    const writes = [
      insert,
      `with i as (${insert}) select * from i`,
      `with i as (${upsert}) select * from i`,
      bound(fromJson, JSON.stringify([2, 1, 4, 1].map((k, at) => ({ k, x: 20 + at })))),
      `with i as (${insert}), j as (insert into second values (2, 30) returning x), d as (delete from merged returning 1)
        select (select count(*) from i), (table j), (select count(*) from d)`,
      `with d as (delete from merged) ${insert}`,
      `do $$ declare n text; begin with i as (${insert}) select max(seen) into n from i; raise notice '%', n; end $$`,
      merge,
      bound(merge),
      `with m as (${merge}) select * from m`,
      `create table made as with i as (${insert}) select array_agg(seen) from i`,
      removal,
      bound(`merge into counted c using (${values}) s (k, x) on c.x = s.x when matched then update set k = 4
        returning c.seen, counted_before()`),
      "with d as (delete from merged) insert into counted select 2, count(*) + 50 from counted returning seen",
    ];
    const opening =
      "begin; set local app.n = 0; set local enable_hashjoin = off; set local enable_mergejoin = off";
    const all = writes.flatMap((write) => [opening, write, shown, "rollback"]);
    await same(t, all);
    const repeatable = opening.replace("begin", "begin isolation level repeatable read");
    await same(t, [repeatable, removal, shown, "rollback"]);
    const failing = "with i as (insert into counted values (2, 41), (1, 42), (4, 99), (2, 43)) select";
    await same(
      t,
      [opening, "savepoint a", failing, "rollback to a", writes[1] as Step, shown, "rollback"],
      1,
    );
    await same(t, [
      `create extension postgres_fdw; create server own foreign data wrapper postgres_fdw
          options (host '${servers[0]?.socketDirectory}', dbname 'plain'); create user mapping for app server own;
        create foreign table abroad (x int) server own;
        create trigger last after insert on abroad for each row execute function nothing()`,
      opening,
      `with a as (insert into abroad select 1 where false), i as (insert into counted (k, x, up)
        values (2, 41, 43), (1, 42, null), (2, 43, null)) select`,
      "rollback",
    ]);
    await same(t, [
      `create trigger starts before insert on counted execute function starts();
        create trigger ends after insert on counted execute function starts()`,
      ...all,
      "drop trigger starts on counted; create trigger starts before insert on counted execute function nothing()",
      opening,
      copy("counted (k, x) from stdin csv", "4,1\n1,2\n2,3\n4,4\n1,6\n"),
      shown,
      "rollback",
    ]);
  });

  await t.test("new rows find the parents that another write in WITH inserts in runs", async (t) => {
    await define(t, { heads: "(k int not null, x int primary key)" });
    const heads = (from: number): string =>
      `(values (2, ${from}), (1, ${from + 1}), (4, ${from + 2})) s (k, x)`;
    await same(t, [
      `create table tails (x int not null references heads);
        create trigger note before insert on heads for each row execute function note()`,
      `with h as (insert into heads select * from ${heads(1)}) insert into tails select x from ${heads(1)}`,
      `with h as (insert into heads values (2, 4), (1, 5), (4, 6)) insert into tails values (4), (5), (6)`,
      `with h as (insert into heads values (2, 7), (4, 8)), t as (insert into tails values (8), (7), (1)) select`,
      `with h as (insert into heads select * from ${heads(20)} returning x) insert into tails table h`,
      "select k, x from tails join heads using (x) order by 2",
      shown,
    ]);
  });

  await t.test("a trigger that only a partition has gets the order of the rows", async (t) => {
    await define(t, { trunk: "(k int not null, x int) partition by range (x)" });
    const insert = "insert into trunk values (4, 1), (1, 2), (2, 3), (1, 4)";
    await same(t, [
      `create table branch partition of trunk default partition by range (x); create table leaf partition of branch default;
        create function tell() returns trigger language plpgsql as 'begin return new; end'`,
      "create trigger tell before insert on leaf for each row execute function tell()",
      `create or replace function tell() returns trigger language plpgsql as $$ begin
        raise notice '% %', new.x, (select count(*) from trunk); return new; end $$`,
      insert,
      `with i as (${insert}) select`,
    ]);
    const outdated = `select count(*)::int from quorate.described d join quorate.map_entries e on e.oid = d.relation
      where e.relname in ('trunk', 'branch') and d.entry - 'columns' <> e.entry - 'columns'`;
    for (const change of [
      "alter table leaf disable trigger tell",
      "alter table leaf enable trigger tell",
      "alter table branch detach partition leaf",
      "alter table branch attach partition leaf default",
      "drop table leaf",
    ]) {
      t.equal(await errorsOf(change), "");
      t.same(await onEach(outdated), [0, 0, 0], change);
    }
  });

  await t.test(
    "RETURNING and transition tables keep the order of new rows if some are skipped",
    async (t) => {
      await define(t, { gaps: "(k int not null, x int, primary key (k, x))" });
      await same(t, [
        `create function skip() returns trigger language plpgsql as 'begin return case when new.x % 10 <> 3 then new end; end';
        create function list() returns trigger language plpgsql as $$ begin
          insert into trail (what) select tg_op || array_agg(x)::text from new_rows; return null; end $$;
        insert into gaps values (1, 1), (2, 5)`,
      ]);
      const rows = [1, 2, 4, 1, 2, 4, 1, 4, 2, 1].map((k, at) => `${k},${at + 1}`);
      const values = `values (${rows.join("), (")})`;
      const inserts = [
        `insert into gaps ${values} on conflict do nothing returning x`,
        `insert into gaps ${values} on conflict (k, x) do update set x = -gaps.x returning x`,
        `insert into gaps ${values} on conflict (k, x) do update set x = -gaps.x where gaps.x > 1 returning x`,
        `insert into gaps select * from (${values}) s (k, x) order by x desc on conflict do nothing returning x`,
      ];
      const writes = inserts.flatMap((insert) => [
        insert,
        bound(`with i as (${insert}) select * from i`),
        `with d as (delete from second) ${insert}`,
      ]);
      const load = copy(
        "gaps from stdin (format csv, header) where x not in (1, 5)",
        `k,x\n${rows.join("\n")}\n`,
      );
      for (const definition of [
        "create trigger skip before insert on gaps for each row execute function skip()",
        ["insert", "update"]
          .map(
            (event) => `create trigger on_${event} after ${event} on gaps referencing new table as new_rows
            for each statement execute function list()`,
          )
          .join(";"),
        "drop trigger skip on gaps",
      ]) {
        await same(t, [
          definition,
          ...[...writes, load].flatMap((write) => ["begin", write, shown, "rollback"]),
        ]);
      }
    },
  );

  await t.test("DO NOTHING keeps the first row, also beside a write in WITH", async (t) => {
    await define(t, {
      users: "(k int not null, id serial primary key, mail text constraint one_mail unique)",
      lowered: "(k int not null, mail text, is_active boolean default true)",
      amounts: "(k int not null, mail numeric unique nulls not distinct)",
      twice: "(k int not null, id int, mail text unique, primary key (k, id))",
      pairs: "(k int not null, mail text unique, nick int unique)",
      fired: "(k int not null, mail text unique)",
      source: "(k int not null, n int, mail text)",
    });
    await same(t, [
      "create unique index on lowered (lower(mail)) where is_active",
      "create trigger nothing before insert on fired for each row execute function nothing()",
    ]);
    const inWith = (insert: string): string =>
      `with i as (insert into ${insert} returning k, mail) select * from i order by 1, 2`;
    const rows =
      "(k, mail) values (4, 'a'), (1, 'a'), (2, 'A'), (1, 'b'), (4, 'b'), (2, null), (1, null), (2, 'c'), (2, 'c')";
    for (const insert of [
      `users ${rows} on conflict do nothing`,
      `users ${rows} on conflict on constraint one_mail do nothing`,
      `lowered ${rows} on conflict (lower(mail)) where is_active do nothing`,
      `lowered ${rows} on conflict do nothing`,
      "lowered values (4, 'a', false), (2, 'a', true), (1, 'a', true) on conflict do nothing",
      "amounts values (4, 1.0), (1, 1.00), (2, null), (1, null) on conflict (mail) do nothing",
      "twice values (1, 1, 'a'), (2, 2, 'a'), (4, 3, 'b') on conflict do nothing",
      "fired values (1, 'a'), (4, 'a'), (2, 'b') on conflict do nothing",
    ]) {
      await same(t, ["begin", inWith(insert), inWith(insert), "rollback"]);
    }
    await same(t, [
      `with d as (delete from source) insert into users ${rows} on conflict do nothing`,
      "select k, mail from users order by 1, 2; delete from users",
      "insert into source values (4, 1, 'a'), (1, 2, 'a'), (1, 3, 'b'), (2, 4, 'b')",
      "insert into users (k, mail) select k, mail from source order by n on conflict do nothing",
      "select k, mail from users order by 1, 2; delete from users",
      inWith("users (k, mail) select k, mail from source order by n on conflict do nothing"),
      // The first row is skipped anyway, so the later one is rightly kept.
      "insert into twice values (4, 1, 'old')",
      inWith("twice values (4, 1, 'z'), (1, 1, 'z') on conflict do nothing"),
    ]);
    // With two indexes, a row that is skipped for one of its values leaves the other one free.
    const random = Random.stream(1, "pairs");
    const pair = (): string =>
      `(${random.pick([1, 2, 4])}, '${random.pick([..."abcde"])}', ${random.pick([1, 2, 3, 4, 5, "null"])})`;
    await same(t, ["insert into pairs values (2, 'a', 1)"]);
    for (let round = 0; round < 12; round++) {
      await same(t, [
        "begin",
        inWith(`pairs values ${Array.from({ length: 9 }, pair)} on conflict do nothing`),
        "rollback",
      ]);
    }
    for (const insert of ["twice values (4, 5, 'x'), (1, 5, 'x')", "fired values (2, 'x'), (1, 'x')"]) {
      t.match(await errorsOf(inWith(`${insert} on conflict do nothing`)), /0A000/, insert);
    }
    t.same(await onEach("select count(*)::int from twice where mail = 'x'"), [0, 0, 0], "nothing stays");
  });

  await t.test("a row isn't skipped for an earlier one that loses a race", async (t) => {
    const [writer, rival] = [await client(), await client()];
    t.teardown(() => Promise.all([writer.end(), rival.end()]));
    // s1 skips its row for the second one. Then s3 waits at the first, and the second loses its other value.
    const race = async (rows: string): Promise<unknown> => {
      await rival.query("delete from pairs");
      await rival.query("begin; insert into pairs values (4, 'first', 7)");
      const insert = `insert into pairs values (4, 'first', 7), (4, 'x', 1), ${rows} on conflict do nothing`;
      const write = () => writer.query(`with i as (${insert} returning k, nick) select * from i`);
      const outcome = write().catch((error) => (codeOf(error) === "40001" ? write() : Promise.reject(error)));
      const waiters = "select count(*)::int from pg_locks where not granted and locktype = 'transactionid'";
      await poll(async () => (await onEach(waiters)).at(-1) === 1, { what: "the wait", timeoutMs: 60_000 });
      await rival.query("insert into pairs values (4, 'other', 1); commit");
      return (await outcome).rows;
    };
    t.same(await race("(1, 'x', 2)"), [{ k: 1, nick: 2 }]);
    t.same(await race("(1, 'x', 2), (4, 'x', 3)"), [{ k: 1, nick: 2 }], "nor does a later row get its value");
  });

  await t.test("a row of an earlier statement doesn't count as a later row", async (t) => {
    const insert = (rows: string): string =>
      `with i as (insert into fired values ${rows} on conflict do nothing returning k) select * from i order by 1`;
    await same(t, ["begin", insert("(1, 'p'), (4, 'q')"), insert("(1, 'q'), (2, 'r')"), "rollback"]);
  });

  await t.test("the age of xmin orders no rows of several shards", async (t) => {
    for (const sql of [
      "select n from source order by age(xmin) limit 1",
      "select n from (select n, age(xmin) as a from source) s order by -a",
      "select min(age(xmin)) from source",
      "select n from source where age(xmin) < 5",
      "select n from source where age(xmin) < age('700'::xid)",
      "select rank() over (order by age(xmin)) from source",
      "select rank() over (order by xmin::text::bigint) from source",
      "select max(xmin::text::bigint) over () from source",
      "select array_agg(n order by age(xmin)) from source",
    ]) {
      t.match(await errorsOf(sql), /0A000/, sql);
    }
    await same(t, [
      "begin; update source set mail = 'c' where n in (1, 2)",
      "select n from source where age(xmin) <= 0 order by n",
      "select n, age(xmin) <= 0 from source order by n",
      "select n from source where k = 1 order by age(xmin)",
      "select n from source order by k, age(xmin)",
      "select k, min(age(xmin)) <= 0 from source group by k order by k",
      "rollback",
    ]);
  });

  await t.test("reads find a row with the wrong key that COPY or a partition has taken", async (t) => {
    const refers = "task int references tasks deferrable initially deferred";
    await define(t, {
      tasks: "(k int not null, id int primary key)",
      notes: `(k int not null, ${refers}, x int)`,
      marks: `(k int not null, ${refers}, x int) partition by list (x)`,
    });
    await same(t, [
      `create table first_marks partition of marks for values in (0);
        create table other_marks (x int, task int, k int not null); alter table marks attach partition other_marks default;
        create trigger note after insert on notes for each row execute function note()`,
      "insert into tasks values (1, 1), (2, 2); insert into notes values (2, 2, 0); insert into marks values (2, 2, 0), (1, 1, 0)",
    ]);
    for (const [table, write] of [
      ["notes", copy("notes from stdin csv", "1,1,0\n1,2,0\n")],
      ["marks", "insert into marks values (1, 2, 0)"],
      ["marks", "insert into marks values (1, 1, 0), (1, 2, 1)"],
      ["marks", "update marks set task = 2 where k = 1"],
      ["marks", "update marks set task = 2, x = 1 where k = 1 and x = 0"],
      [
        "marks",
        "merge into marks m using (values (1)) s (k) on m.k = 1 and x = 9 when not matched then insert values (1, 2, 1)",
      ],
    ] as const) {
      await same(t, [
        "begin",
        write,
        `select c.k, p.k from ${table} c join tasks p on p.id = c.task where c.k = 1 order by 1, 2`,
        bound(`select k from ${table} where task = $1 order by k`, "2"),
        "rollback",
      ]);
    }
    await same(t, [
      "begin isolation level repeatable read",
      "insert into marks values (2, 7, 1); insert into tasks values (2, 7)",
      "select count(*) from marks c join tasks p on p.id = c.task where c.k = 2",
      "commit",
    ]);
  });

  await t.test(
    "the id of a parent that a replica's session has deleted stays with its children",
    async (t) => {
      await define(t, {
        parents: "(k int not null, id int primary key)",
        indexed: "(k int not null, parent int references parents on delete cascade, unique (parent))",
        unindexed: "(k int not null, parent bigint references parents) partition by list (k)",
      });
      await define(t, {
        days: "(k int not null, day text primary key) partition by list (day)",
        visits: "(k int not null, day varchar references days)",
      });
      const [loader, app] = [await client(), await client()];
      await app.query(
        "create table mondays partition of days for values in ('mo'); create table others partition of days default",
      );
      await app.query(
        "insert into days values (2, 'mo'), (2, 'tu'), (2, 'we'); insert into visits table days",
      );
      await app.query(`create table all_unindexed partition of unindexed default;
      create table follower (parent int not null references parents)`);
      await app.query("insert into parents select 2, n from generate_series(1, 9) n");
      await app.query(
        "insert into indexed values (2, 1), (2, 4), (2, 6), (2, 7); insert into unindexed values (2, 2)",
      );
      await app.query("insert into follower values (3)");
      const [, neighbour] = await onEach(
        "select min(k) from generate_series(3, 99) k where quorate.is_here(k)",
      );
      const outcome = (by: typeof app, text: string) => by.query(text).then(() => "done", codeOf);
      await loader.query("set session_replication_role = replica");
      await loader.query("delete from parents where id in (1, 2, 3, 5)");
      await loader.query("update parents set id = 40 where k = 2 and id = 4");
      await loader.query(
        "delete from days where day = 'tu'; update days set day = 'th' where k = 2 and day = 'mo'",
      );
      await loader.query("insert into days values (2, 'we') on conflict (day) do update set day = 'fr'");
      for (const day of ["mo", "tu", "we"]) {
        t.equal(await outcome(app, `insert into days values (4, '${day}')`), "23503", day);
        t.equal(await outcome(app, `insert into days values (2, '${day}')`), "done", day);
      }
      for (const id of [1, 2, 3, 4]) {
        for (const k of id === 3 ? [1, 4] : [1, 4, neighbour]) {
          t.equal(
            await outcome(app, `insert into parents values (${k}, ${id})`),
            "23503",
            `id ${id}, key ${k}`,
          );
        }
        t.equal(await outcome(app, `insert into parents values (2, ${id})`), "done", `id ${id}, its own key`);
      }
      t.equal(
        await outcome(app, "insert into parents values (4, 5)"),
        "done",
        "an id without children is free",
      );
      for (const k of [4, neighbour]) {
        await loader.query(`begin; delete from parents where id = 6; insert into parents values (${k}, 6)`);
        t.equal(await outcome(loader, "commit"), "23503", "in the same transaction");
      }
      const moves = `begin; delete from parents where id = 7; insert into parents values (4, 7);
      delete from indexed where parent = 7; insert into indexed values (4, 7); commit`;
      t.equal(await outcome(loader, moves), "done", "a parent may move together with its children");
      const undone = "begin; savepoint a; delete from parents where k = 2; rollback to a; commit";
      t.equal(await outcome(loader, undone), "done");
      t.same(await onEach("select count(*)::int from quorate.awaited_parents"), [0, 0, 0]);
    },
  );
});
