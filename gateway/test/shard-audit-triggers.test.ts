// needs: postgres
/** What the triggers of audit tables and STABLE functions see of a write on other shards. One plain server is the oracle. */
import { codeOf, poll } from "@quorate/common";
import { test } from "tap";
import { dropLastTriggers, logged, note, trigger } from "./lib/logging-triggers.ts";
import { startTriggerTwins } from "./lib/trigger-twins.ts";

test("audit tables and STABLE functions", async (t) => {
  const { same, sharded, undone, refused, client, onEach } = await startTriggerTwins(t);

  await t.test("the trigger of an audit table sees the row as its sender did, or is refused", async (t) => {
    const audits = [
      trigger("before insert or update on orders for each row", "insert into audit values (new.id)"),
      trigger("before insert on audit for each row", "new.seen := (select v from orders where id = new.id)"),
    ].join(";");
    const seen = "select * from audit order by id";
    await undone(t, audits, "with w as (update orders set v = 1 returning 1) select count(*) from w", seen);
    await undone(t, audits, "insert into orders values (2, 7), (1, 8), (2, 9)", seen);
    const stably = (column: string): string => `update orders set ${column} = one() where k = 2`;
    const one = "create function one() returns int stable language plpgsql as 'begin return 1; end'";
    for (const column of ["plan", "v", "k"]) {
      await undone(t, audits, one, stably(column), seen);
    }
    const merge = (column: string): string =>
      `merge into orders o using (values (2, 2), (4, 3)) s (k, id) on o.k = s.k and o.id = s.id
       when matched then update set ${column} = 1`;
    const changes = (column: string): string =>
      `${audits}; ${trigger("before update on orders for each row", `new.${column} := 1`)}`;
    await undone(t, audits, merge("v"), seen);
    for (const column of ["plan", "v", "k"]) {
      await undone(t, changes(column), merge("plan"), seen);
    }
    // Rows of a table take no turns, so the trigger of the audit table fires late.
    const fromTable = (column: string): string =>
      `merge into orders o using orders s on o.k = s.k and o.id = s.id
       when matched and s.id in (2, 3) then update set ${column} = 1`;
    await undone(t, changes("plan"), fromTable("plan"), seen);
    await refused(t, audits, fromTable("v"), /0A000.*cannot use "orders" here/);
    await refused(t, changes("v"), fromTable("plan"), /0A000.*cannot use "orders" here/);
    await refused(t, changes("k"), fromTable("plan"), /0A000.*cannot use other shards' rows of "orders"/);
  });

  await t.test(
    "a trigger waits at its insert or its LOCK, and then sees the other writer's row",
    async (t) => {
      const [first, second] = [await client(), await client()];
      await first.query(`create table usage (k int primary key, n int); insert into usage values (0, 0);
      create table seats (id serial, k int) partition by list (id);
      create table all_seats partition of seats default`);
      await first.query(`create unique index on all_seats (k);
      create table visits (id serial primary key, k int);
      ${trigger("after insert on visits for each row", "update usage set n = n + 1")}`);
      const isWaiting = async (): Promise<boolean> =>
        (await onEach("select count(*)::int from pg_locks where not granted")).some((count) => count !== 0);
      const upsert = "insert into usage values (0, 1) on conflict (k) do update set n = usage.n + 1";
      for (const [mutex, ...rows] of [
        [upsert, "(2, 101)", "(2, 102)"],
        [upsert, "(2, 101)", "(2, 102), (4, 103), (1, 104)"],
        [upsert, "(4, 103), (2, 101)", "(1, 102)"],
        ["insert into seats (k) values (0) on conflict do nothing", "(2, 101)", "(2, 102)"],
        ["insert into visits (k) values (new.k)", "(2, 101)", "(2, 102)"],
        ["lock table usage", "(2, 101)", "(4, 102)"],
        ["lock table plans", "(2, 101)", "(4, 102)"],
        ["lock table lines", "(2, 101)", "(1, 102)"],
        ["lock table usage", "(4, 103), (2, 101)", "(1, 102), (4, 104)"],
      ]) {
        const check =
          "if exists (select from orders where k = 2 and id = 101) and new.id = 102 then raise check_violation; end if";
        await first.query(trigger("before insert on orders for each row", `${mutex}; ${check}`));
        await first.query(`begin; insert into orders values ${rows[0]}`);
        let outcome: string | undefined;
        const late = second.query(`insert into orders values ${rows[1]}`).then(() => "done", codeOf);
        void late.then((found) => (outcome = found));
        await poll(async () => outcome !== undefined || (await isWaiting()), {
          what: "the second writer",
          timeoutMs: 60_000,
        });
        await first.query("commit");
        t.equal(await late, "23514", `${mutex}: ${rows.join(" and ")}`);
        await first.query(`${dropLastTriggers(1)}; delete from orders where id > 100`);
      }
      await first.query("drop table usage, seats, visits");
    },
  );

  await t.test("an insert is a call if it takes a unique value or locks a parent", async (t) => {
    for (const [columns, calls] of [
      ["id int primary key", true],
      ["id serial primary key", true],
      ["id int, own bigserial, unique (id, own)", false],
      ["id int, own int generated always as identity primary key", false],
      ["id int, own uuid primary key default gen_random_uuid()", false],
      ["id int references plans", true],
    ] as const) {
      await same(t, [
        `create table marks (${columns})`,
        "begin",
        trigger("after update on orders for each row", "insert into marks (id) values (new.id)"),
      ]);
      const lines = (await sharded("explain analyze update orders set v = 1 where k = 2 and id = 2")).join(
        "\n",
      );
      t.equal(/Shard Calls/.test(lines), calls, columns);
      t.notMatch(lines, /^E /m);
      await same(t, ["rollback"]);
      await same(t, [
        "begin",
        trigger("after update on orders for each row", "insert into marks (id) values (new.id)"),
        "update orders set v = 1 where id in (1, 2, 3)",
        "select id from marks order by id",
        "rollback",
        "drop table marks",
      ]);
    }
  });

  await t.test("a policy's function reads all shards while its statement writes several", async (t) => {
    await undone(
      t,
      `create function shown() returns setof int stable language plpgsql as
         'begin return query select distinct id from lines where id <> 3; end';
       alter table orders enable row level security, force row level security;
       create policy own on orders using (id in (select shown()))`,
      "update orders set v = v + 1 where id in (1, 2, 3)",
      "delete from orders where v = 1",
      "select id, v from orders order by id",
    );
  });

  await t.test("the trigger of an audit table may write back", async (t) => {
    const definitions = (when: string, body: string): string[] => [
      trigger(
        "before insert or update on orders for each row",
        `insert into audit select new.id where new.id <> 5;
         new.v := (select count(*) from lines where parent = new.id)`,
      ),
      trigger(when, body),
    ];
    const writes = [
      "update orders set plan = 1 where k = 2 and id = 2",
      "update orders set plan = 2 where id > 0",
      "do 'begin update orders set plan = 3 where id = 3; end'",
      "select * from orders order by id",
      "select * from lines order by id",
    ];
    const removes = "delete from lines where parent = new.id";
    await undone(t, ...definitions("after insert on audit for each row", removes), ...writes);
    await undone(
      t,
      ...definitions("after insert on audit", "update tenants set v = v + 1"),
      ...writes,
      "select * from tenants order by k",
    );
    await undone(
      t,
      "drop table audit; create table audit (id int) partition by list (id); create table rest partition of audit default",
      ...definitions("before insert on rest for each row", removes),
      ...writes,
    );
    await undone(
      t,
      "insert into orders select 2, generate_series(101, 170); insert into lines values (170, 170)",
      ...definitions("after insert on audit for each row", `if new.id = 170 then ${removes}; end if`),
      "update orders set plan = 1 where k = 2 and id > 100",
      "select sum(v) from orders",
    );
  });

  await t.test("an audit row is a call only if its triggers could tell, or could wait", async (t) => {
    const bodies = [
      ["new.seen := length(current_user || clock_timestamp()::text)", false],
      [note("new.id"), false],
      ["if new.id < 0 then raise 'negative'; end if; perform from log", false],
      ["update log set what = ''", true],
      ["raise notice 'seen'", true],
      ["perform set_config('app.n', '1', true)", true],
      ["execute 'select'", true],
    ] as const;
    for (const [body, calls] of bodies) {
      await same(t, [
        "begin",
        trigger("before update on orders for each row", "insert into audit values (new.id)"),
        trigger("before insert on audit for each row", body),
      ]);
      const lines = await sharded("explain analyze update orders set v = 1 where k = 2");
      t.equal(/Shard Calls/.test(lines.join()), calls, body);
      t.notMatch(lines.join("\n"), /^E /m);
      await same(t, ["rollback"]);
    }
  });

  await t.test(
    "a STABLE function sees what was written before its statement, and nothing later",
    async (t) => {
      const functions = `create function seen() returns text stable language plpgsql as $$ begin
        return (select sum(v * k) || ' ' || count(*) from orders) || ' ' || (select count(*) from audit); end $$;
      create function changes(sql text) returns int language plpgsql as 'begin execute sql; return 1; end';
      create function around(sql text) returns text stable language plpgsql as
        'begin perform changes(sql); return seen(); end'`;
      const calls = [
        "update orders set v = v + 1 where k = 2",
        "update orders set v = v + 1",
        "update orders set k = 4 where id = 2",
        "delete from orders where id = 3",
      ].flatMap((sql) => [`select around('${sql}'), changes('${sql}'), seen()`, "select seen()"]);
      const audits = trigger("after update on orders for each row", "insert into audit values (new.id)");
      for (const level of ["read committed", "repeatable read"]) {
        await same(t, [`begin isolation level ${level}`, functions, audits, ...calls, "rollback"]);
      }
      const best = `create function best() returns int stable language plpgsql as
      'begin return (select k from orders order by v desc, id limit 1); end'`;
      const writes = [
        "update orders set v = v - 1 where k = best()",
        "do 'begin update orders set v = v - 1 where k = best(); update orders set v = v - 1 where k = best(); end'",
        "update orders set v = v + id, k = best() where length(seen()) > 0 and id > 3",
        "update orders set plan = split_part(seen(), ' ', 1)::int + split_part(seen(), ' ', 3)::int, v = v + 1",
        "delete from orders where k <> best()",
      ].flatMap((write) => [write, "select * from orders order by id"]);
      const early = trigger("before update on orders for each row", "insert into audit values (new.id)");
      for (const level of ["read committed", "repeatable read"]) {
        await same(t, [`begin isolation level ${level}`, functions, best, ...writes, "rollback"]);
        await same(t, [`begin isolation level ${level}`, functions, best, early, ...writes, "rollback"]);
      }
      await refused(
        t,
        `${functions}; create function now_seen() returns text language plpgsql as 'begin return seen(); end'`,
        "update orders set v = length(now_seen())",
        /QR012.*while its statement writes several/,
      );
      const counts = (when: string): string =>
        trigger(
          `${when} update on orders for each row`,
          "insert into audit values (new.id); raise notice '%', seen()",
        );
      await undone(t, functions, counts("before"), "update orders set v = 1 where k = 2 returning seen()");
      await undone(t, functions, counts("after"), "update orders set v = 1 where id > 0");
      await undone(
        t,
        functions,
        trigger(
          "after update on orders for each row",
          "raise notice '%', seen(); insert into audit values (new.id)",
        ),
        "update orders set v = 1 where id > 0",
      );
    },
  );
  await t.test("defaults, the triggers of an upsert and statement triggers can tell, too", async (t) => {
    const reads = "(select v from orders where k = 2 and id = 2)";
    const sends = (insert: string): string => trigger("before update on orders for each row", insert);
    const rest = [
      "update orders set v = 9 where k = 2 and id = 2",
      "select * from audit order by id",
      logged,
    ];
    await undone(
      t,
      `create function present() returns int language plpgsql as 'begin return ${reads}; end';
       alter table audit alter seen set default present()`,
      sends("insert into audit (id) values (new.id)"),
      ...rest,
    );
    await undone(
      t,
      "alter table audit add unique (id); insert into audit values (2)",
      trigger("before update on audit for each row", `new.seen := ${reads}`),
      sends("insert into audit values (new.id) on conflict (id) do update set id = 2"),
      ...rest,
    );
    await same(t, [
      trigger("after insert on audit", note("'no rows'")),
      sends("insert into audit select new.id where new.v < 0"),
      ...rest,
    ]);
  });
});
