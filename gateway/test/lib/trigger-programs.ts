/**
 * Random programs of triggers, cascades and changes of keys. One server gives UPDATE and DELETE no order of rows, so each
 * trigger observes only what is the same in any order.
 */
import type { Random } from "@quorate/lab/random.ts";
import { wire } from "./raw-client.ts";
import type { Step } from "./twins.ts";

/** `far` and `loose` refer to parents with any key, and `lines` follows its parent. */
export const tables = `create table log (id serial, what text);
  create table parents (k int not null, id int primary key, v int not null default 0);
  create table far (k int not null, id int primary key, parent int references parents on delete cascade on update cascade, v int default 0);
  create table loose (k int not null, id int primary key, parent int references parents on delete set null on update cascade, v int default 0)`;

export const placing = `select quorate.shard_table('parents', 'k'), quorate.shard_table('far', 'k'), quorate.shard_table('loose', 'k'),
  quorate.far_foreign_key('far', 'far_parent_fkey'), quorate.far_foreign_key('loose', 'loose_parent_fkey')`;

export const follower =
  "create table lines (id int primary key, parent int not null references parents on delete cascade on update cascade, v int default 0)";

export const firstRows = `insert into parents select (array[1, 2, 4])[n % 3 + 1], n from generate_series(1, 6) n;
  insert into far select (array[1, 2, 4, 2])[n % 4 + 1], n, n % 6 + 1 from generate_series(1, 9) n;
  insert into loose select (array[4, 1])[n % 2 + 1], n, n from generate_series(1, 4) n;
  insert into lines select n, n % 6 + 1 from generate_series(1, 8) n`;

export const allRows = `select 'parents', k, id, null::int, v from parents union all select 'far', * from far
  union all select 'loose', * from loose union all select 'lines', null, * from lines order by 1, 3`;

/** `isOrdered`: its rows, and so the lines of the log, have a defined order. */
export type Write = { readonly title: string; readonly step: Step; readonly isOrdered: boolean };

export type Program = { readonly triggers: readonly string[]; readonly writes: readonly Write[] };

const children = ["far", "loose", "lines"] as const;

const note = (what: string): string =>
  `insert into log (what) values (concat_ws(' ', tg_name, tg_op, pg_trigger_depth(), r.id, ${what}))`;

function bodyOf(random: Random, table: string, when: string): string {
  const child = random.pick(children);
  const anywhere = [note("r.v"), `if r.id % 11 = 10 then raise check_violation; end if; ${note("0")}`];
  if (when === "before") {
    const ofParent = [note(`(select count(*) from ${child} where parent = old.id)`)];
    return random.pick([...anywhere, "new.v := new.v + 100", ...(table === "parents" ? ofParent : [])]);
  }
  return random.pick([
    ...anywhere,
    note("(select count(*) from parents)"),
    `execute 'select count(*) from ' || tg_table_name into n; ${note("n")}`,
    ...(table === "parents"
      ? [
          note(`(select count(*) from ${child} where parent = r.id)`),
          note("(select k from parents where id = r.id)"),
          `if tg_op <> 'DELETE' then update ${child} set v = v + 1 where parent = r.id; end if`,
        ]
      : [note("(select k from parents where id = r.parent)")]),
  ]);
}

function triggerOf(random: Random, number: number): string {
  const table = random.pick(["parents", "parents", "parents", ...children]);
  const when = random.pick(["before", "after", "after"]);
  const events = random.pick([
    "insert",
    "update",
    "delete",
    "update or delete",
    "insert or update or delete",
  ]);
  return `create function t${number}() returns trigger language plpgsql as $$ declare r record := coalesce(new, old); n int;
      begin ${bodyOf(random, table, when)}; return case tg_op when 'DELETE' then old else new end; end $$;
    create trigger t${number} ${when} ${events} on ${table} for each row execute function t${number}()`;
}

function writeOf(random: Random): Write {
  const key = (): number => random.pick([1, 2, 3, 4, 5]);
  const lines = Array.from({ length: 2 + random.below(5) }, (_, at) => `${key()},${20 + at}`);
  const values = `values (${lines.join("), (")})`;
  const [id, child] = [1 + random.below(6), random.pick(children)];
  const some = random.pick(["true", `id = ${id}`, `id % 2 = ${id % 2}`, `k = ${key()}`]);
  const inserts = [
    `insert into parents ${values}`,
    `insert into parents select * from (${values}) s (k, id) order by id desc`,
    `insert into parents ${values} on conflict (id) do update set v = 5`,
  ];
  const changes = [
    `update parents set v = v + 1 where ${some}`,
    `update parents set v = (select count(*) from ${child}) where ${some}`,
    `update parents set id = id + 30 where ${some}`,
    `update parents set k = ${key()} where ${some}`,
    `update ${child} set parent = ${id} where id % 3 = 1`,
    `delete from parents where ${some}`,
  ];
  const merge = `merge into parents p using (values (2, 1), (4, 2), (1, 3), (${lines[0]})) s (k, id) on p.k = s.k and p.id = s.id
    when matched and s.id = ${1 + (id % 3)} then delete when matched then update set v = 9
    ${random.pick(["", "when not matched then insert values (s.k, s.id)"])}`;
  const sql = random.pick([...inserts, ...changes, ...changes, merge, "copy"]);
  if (sql === "copy") {
    const step = [
      wire.query("copy parents (k, id) from stdin csv"),
      wire.copyData(`${lines.join("\n")}\n`),
      wire.copyDone(),
    ];
    return { title: `copy parents: ${lines.join(" ")}`, step, isOrdered: true };
  }
  const step = random.pick([
    sql,
    sql,
    `with w as (${sql} returning 1) select count(*) from w`,
    `do $$ begin ${sql}; exception when check_violation then insert into log (what) values ('caught'); end $$`,
  ]);
  return { title: step, step, isOrdered: inserts.includes(sql) };
}

export const programOf = (random: Random, writes: number): Program => ({
  triggers: Array.from({ length: 2 + random.below(3) }, (_, number) => triggerOf(random, number)),
  writes: Array.from({ length: writes }, () => writeOf(random)),
});
