/**
 * Random programs of triggers, functions, policies, cascades, changes of keys and session state. One server gives UPDATE and
 * DELETE no order of rows, so most triggers observe only what is the same in any order.
 */
import type { Random } from "@quorate/lab/random.ts";
import { wire } from "./raw-client.ts";
import { bound, type Step } from "./twins.ts";

/** `far` and `loose` refer to parents with any key, and `lines` follows its parent. `tenants` and `plans` are reference tables. */
export const tables = `create table log (id serial, what text);
  create table audit (parent int, seen text);
  create table hidden (k int);
  create table tenants (k int primary key, id int, v int not null default 0);
  create table plans (k int not null references tenants on delete cascade, id int primary key, v int not null default 0);
  create table parents (k int not null, id int primary key, v int not null default 0);
  create table far (k int not null, id int primary key, parent int references parents on delete cascade on update cascade, v int default 0);
  create table loose (k int not null, id int primary key, parent int references parents on delete set null on update cascade, v int default 0)`;

export const placing = `select quorate.shard_table('parents', 'k'), quorate.shard_table('far', 'k'), quorate.shard_table('loose', 'k'),
  quorate.reference_table('hidden'), quorate.reference_table('tenants'), quorate.reference_table('plans'),
  quorate.far_foreign_key('far', 'far_parent_fkey'), quorate.far_foreign_key('loose', 'loose_parent_fkey')`;

export const follower =
  "create table lines (id int primary key, parent int not null references parents on delete cascade on update cascade, v int default 0)";

export const firstRows = `insert into parents select (array[1, 2, 4])[n % 3 + 1], n from generate_series(1, 6) n;
  insert into far select (array[1, 2, 4, 2])[n % 4 + 1], n, n % 6 + 1 from generate_series(1, 9) n;
  insert into loose select (array[4, 1])[n % 2 + 1], n, n from generate_series(1, 4) n;
  insert into lines select n, n % 6 + 1 from generate_series(1, 8) n;
  insert into hidden values (3), (4);
  insert into tenants select n, n from generate_series(1, 5) n;
  insert into plans select 1 + n % 3, n from generate_series(1, 4) n;
  grant all on all tables in schema public to clerk; grant all on all sequences in schema public to clerk`;

/** Gives the rows of each table another order, in which scans then return them. The first orders keep each key's rows together. */
export const shuffling = (order: number): string =>
  ["parents", "far", "loose", "lines", "tenants", "plans"]
    .map((table) => {
      const first = order >= 30 ? "id" : table === "lines" ? "parent % 3" : "k";
      return `create index ${table}_order on ${table} (hashint4(${first} + ${100 * order}), id); cluster ${table} using ${table}_order;`;
    })
    .join("")
    .concat("set local enable_indexscan = off; set local enable_bitmapscan = off");

/** Each server needs it before the rows come. */
export const roles = "create role clerk; grant clerk to app; grant set on parameter app.actor to public";

export const functions = `create function is_shown(int) returns bool stable language plpgsql as
    $$ begin return current_setting('app.hides') = '0' or not exists (select from hidden where k = $1); end $$;
  create function shown_keys() returns setof int stable language sql as
    $$ select k from generate_series(1, 5) k where k <> current_setting('app.hides')::int $$;
  create function children_of(int) returns int stable language plpgsql as
    $$ begin return (select count(*) from far where parent = $1); end $$;
  create function audited() returns int stable language plpgsql as $$ begin return (select count(*) from audit); end $$;
  create function run(text) returns int language plpgsql as
    $$ declare n int; begin execute $1; get diagnostics n = row_count; return n; end $$`;

/** It lifts the policies. */
export const allRows = `set local app.hides = 0;
  select 'parents', k, id, null::int, v from parents union all select 'far', * from far
  union all select 'loose', * from loose union all select 'lines', null, * from lines
  union all select 'tenants', k, id, null, v from tenants union all select 'plans', k, id, null, v from plans`;

/** A query of a transition table has no order of rows, so neighbouring lines that come from one share their place. */
const placeInLog = "count(*) filter (where what not like 'changed %') over (order by id)";

/** The order of these rows, as that of `allRows`, means nothing. */
export const rowsAtHome = (hasOrder: boolean): string => `select ${hasOrder ? placeInLog : 0}, what from log
  union all select parent, 'audit ' || coalesce(seen, 'null') from audit union all select null, current_setting('app.n')`;

export type Write = {
  readonly title: string;
  readonly step: Step;
  /** Its rows, and so the lines of the log, have a defined order. */
  readonly isOrdered: boolean;
  /** The next write finds what this one has done. */
  readonly stays: boolean;
};

export type Program = {
  readonly definitions: readonly string[];
  /** It begins each transaction. */
  readonly opening: string;
  readonly writes: readonly Write[];
};

const children = ["far", "loose", "lines"] as const;

const isCopied = (table: string): boolean => table === "tenants" || table === "plans";

const note = (what: string): string =>
  `insert into log (what) values (concat_ws(' ', tg_name, tg_op, pg_trigger_depth(), r.id, ${what}))`;

function bodyOf(random: Random, table: string, when: string): string {
  const child = random.pick(children);
  const anywhere = [
    note("r.v"),
    `if r.id % 11 = 10 then raise check_violation; end if; ${note("0")}`,
    note("current_setting('app.actor'), md5(current_query()), statement_timestamp() > now()"),
    note("current_user, to_regclass('pg_temp.acting') is null"),
    "raise notice 'row %', r.id",
  ];
  const audits = "insert into audit values (r.id)";
  if (when === "before") {
    const ofParent = [
      note(`(select count(*) from ${child} where parent = old.id)`),
      "perform set_config('app.n', (current_setting('app.n')::int + 1)::text, true)",
      "if tg_op = 'UPDATE' and new.id % 2 = 0 then new.k := 1 + new.k % 5; end if",
      "if r.id % 3 = 0 then return null; end if",
      audits,
    ];
    return random.pick([...anywhere, "new.v := new.v + 100", ...(table === "parents" ? ofParent : [])]);
  }
  if (when === "stable") {
    const ofRow = table === "parents" || isCopied(table) ? `(select v from ${table} where id = r.id)` : "r.v";
    return `raise notice 'saw % %', r.id, ${random.pick([ofRow, "(select count(*) from tenants)", "current_setting('app.n')"])}`;
  }
  // Deferred triggers of several shards can't both read and write other shards.
  if (when === "deferred") {
    return random.pick(anywhere);
  }
  return random.pick([
    ...anywhere,
    `if pg_trigger_depth() = 1 then update tenants set v = v + 1 where k = 1 + r.id % 5; end if`,
    `if pg_trigger_depth() = 1 then insert into loose values (1 + r.id % 5, 100 + r.id) on conflict do nothing; end if`,
    `begin ${note("'tried'")}; if pg_trigger_depth() = 1 then update far set v = v + 1 where id = 9; end if;
      n := 1 / (r.id % 2); exception when division_by_zero then ${note("'failed'")}; end`,
    note("(select count(*) from parents)"),
    note("current_setting('app.n')"),
    `execute 'select count(*) from ' || tg_table_name into n; ${note("n")}`,
    ...(table === "parents"
      ? [
          note(`(select count(*) from ${child} where parent = r.id)`),
          note("(select k from parents where id = r.id)"),
          note("children_of(r.id)"),
          audits,
          `if tg_op <> 'DELETE' then update ${child} set v = v + 1 where parent = r.id; end if`,
        ]
      : isCopied(table)
        ? ["parents", "plans"].map((each) => note(`(select count(*) from ${each} where k = r.k)`))
        : [note("(select k from parents where id = r.parent)")]),
  ]);
}

function triggerOf(random: Random, number: number): string {
  const table = random.pick(["parents", "parents", "parents", "parents", "tenants", "plans", ...children]);
  const late = ["after", "after", "after", "after", "after", "stable"];
  const when = random.pick(isCopied(table) ? late : [...late, "before", "before", "deferred", "deferred"]);
  const traits =
    when === "stable" ? when : random.pick(["", "", "security definer", "set app.actor = 'bob'"]);
  const events = random.pick([
    "insert",
    "update",
    "delete",
    "update or delete",
    "insert or update or delete",
  ]);
  const head =
    when === "deferred"
      ? `constraint trigger t${number} after ${events} on ${table} initially deferred`
      : `trigger t${number} ${when === "stable" ? "after" : when} ${events} on ${table}`;
  return `create function t${number}() returns trigger language plpgsql ${traits} as $$ declare r record := coalesce(new, old); n int;
      begin ${bodyOf(random, table, when)}; return case tg_op when 'DELETE' then old else new end; end $$;
    create ${head} for each row execute function t${number}()`;
}

/** A trigger that needs its whole statement. */
function wholeTriggerOf(random: Random): string {
  const event = random.pick(["insert", "update", "delete"]);
  const side = event === "delete" ? "old" : "new";
  const [each, body] = random.pick([
    ["statement", "insert into log (what) select 'changed ' || id from changed"],
    [
      "statement",
      "insert into log (what) select concat_ws(' ', 'changed', id, current_setting('app.n')) from changed",
    ],
    ["statement", "if exists (select from changed where id = 22) then raise check_violation; end if"],
    ["statement", "insert into log (what) select 'changed ' || count(*) from changed"],
    [
      "statement",
      "insert into log (what) select concat_ws(' ', tg_op, pg_trigger_depth(), count(*)) from parents",
    ],
    ["statement", "raise notice 'once'; update tenants set v = v + 1 where k = 5 and pg_trigger_depth() = 1"],
    ["row", "insert into log (what) select 'rows ' || count(*) from changed"],
    [`row when (${side}.id % 3 = 1)`, "insert into log (what) select 'rows ' || count(*) from changed"],
    ["row", "insert into log (what) select 'row ' || v from changed where id = coalesce(new.id, old.id)"],
  ]);
  const referencing = body?.includes("from changed") ? `referencing ${side} table as changed` : "";
  return `create function whole() returns trigger language plpgsql as $$ begin ${body}; return null; end $$;
    create trigger whole after ${event} on ${random.pick(["parents", "parents", "parents", "tenants", ...children])}
    ${referencing} for each ${each} execute function whole()`;
}

function auditTriggerOf(random: Random): string {
  const seen = random.pick([
    "(select v from parents where id = new.parent)",
    "children_of(new.parent)",
    "pg_trigger_depth()",
  ]);
  return `create function audits() returns trigger language plpgsql as $$ begin new.seen := ${seen}; return new; end $$;
    create trigger audits before insert on audit for each row execute function audits()`;
}

function policyOf(random: Random): string {
  const table = random.pick(["parents", "parents", "far"]);
  const shown = random.pick([
    "k <> current_setting('app.hides')::int",
    "is_shown(k)",
    "k in (select shown_keys())",
  ]);
  return `alter table ${table} enable row level security, force row level security;
    create policy shown on ${table} using (${shown}) with check (true)`;
}

function writeOf(random: Random): Omit<Write, "stays"> {
  const key = (): number => random.pick([1, 2, 3, 4, 5]);
  // Large writes may take shortcuts.
  const lines = Array.from(
    { length: random.below(16) === 0 ? 100 : 2 + random.below(5) },
    (_, at) => `${key()},${20 + at}`,
  );
  const values = `values (${lines.join("), (")})`;
  const [id, child] = [1 + random.below(6), random.pick(children)];
  const some = random.pick(["true", `id = ${id}`, `id % 2 = ${id % 2}`, `k = ${key()}`]);
  const inserts = [
    `insert into parents ${values}`,
    `insert into parents select * from (${values}) s (k, id) order by id desc`,
    `insert into parents ${values} on conflict (id) do update set v = 5`,
    `insert into parents ${values}, (${key()}, ${id}) on conflict do nothing`,
    `insert into ${child} (${child === "lines" ? "v" : "k"}, id, parent) select *, 1 + id % 6 from (${values}) s (k, id) order by id`,
  ];
  const changes = [
    `update parents set v = v + 1 where ${some}`,
    `update parents set v = (select count(*) from ${child}) where ${some}`,
    `update parents set id = id + 30 where ${some}`,
    `update parents set k = ${key()} where ${some}`,
    `update ${child} set parent = ${id} where id % 3 = 1`,
    `delete from parents where ${some}`,
    `update parents set v = children_of(id) + audited() where k = ${key()}`,
    `update parents set v = 7 from loose where loose.id = parents.id and loose.k <> ${key()}`,
    `delete from ${child} where id % 2 = ${id % 2}`,
    `update tenants set v = v + 1 where ${some}`,
    `delete from tenants where ${random.pick([`k = ${key()}`, some])}`,
    `insert into tenants values (${key()}, 7), (6, 6) on conflict (k) do update set v = 8`,
  ];
  const merge = `merge into parents p using (values (2, 1), (4, 2), (1, 3), (${lines[0]})) s (k, id) on p.k = s.k and p.id = s.id
    when matched and s.id = ${1 + (id % 3)} then delete when matched then update set v = 9
    ${random.pick(["", "when not matched then insert values (s.k, s.id)"])}`;
  const sql = random.pick([...inserts, ...changes, ...changes, merge, "copy", "two", "two"]);
  if (sql === "two") {
    const ofChildren = `${random.pick([`update ${child} set v = 3`, `delete from ${child}`])} where id % 2 = 0`;
    const ofParents = `${random.pick(["update parents set v = 4", "delete from parents"])} where ${some}`;
    const ofTenants = `update tenants set v = 6 where k = ${key()}`;
    const [first, second] = random.pick([
      [ofChildren, ofParents],
      [ofParents, ofChildren],
      [
        `insert into parents ${values}`,
        `insert into lines select id, id from (${values}) s (k, id) where true`,
      ],
      [ofTenants, ofParents],
      [ofChildren, `delete from tenants where k = ${key()}`],
      [
        "insert into tenants values (6, 6)",
        `insert into parents select 6, id from (${values}) s (k, id) where true`,
      ],
    ]);
    // The subquery makes the first write come first. Without it, that one comes last.
    const step = `with w as (${first} returning 1) ${second}${random.below(4) === 0 ? "" : " and (select count(*) from w) >= 0"}`;
    return { title: step, step, isOrdered: false };
  }
  if (sql === "copy") {
    const step = [
      wire.query("copy parents (k, id) from stdin csv"),
      wire.copyData(`${lines.join("\n")}\n`),
      wire.copyDone(),
    ];
    return { title: `copy parents: ${lines.join(" ")}`, step, isOrdered: true };
  }
  const title = random.pick([
    sql,
    sql,
    `with w as (${sql} returning 1) select count(*) from w`,
    `do $$ begin ${sql}; exception when check_violation then insert into log (what) values ('caught'); end $$`,
    `select run($$${sql}$$)`,
    sql.startsWith("merge") || sql.includes(" from loose where") ? sql : `${sql} returning id, v`,
  ]);
  const isBound = random.below(4) === 0;
  return {
    title: isBound ? `bound: ${title}` : title,
    step: isBound ? bound(title) : title,
    isOrdered: inserts.includes(sql),
  };
}

const circumstances = [
  "alter table parents add constraint of_tenant foreign key (k) references tenants on delete cascade",
  "create temp table acting (name text)",
];

/** Takes back the definitions of any program. */
export const cleaning = `set local client_min_messages = warning;
  drop function if exists t0, t1, t2, t3, whole, audits cascade; drop table if exists pg_temp.acting;
  drop policy if exists shown on parents; drop policy if exists shown on far;
  alter table parents drop constraint if exists of_tenant, disable row level security; alter table far disable row level security`;

export const programOf = (random: Random, writes: number): Program => ({
  definitions: [
    "set local app.hides = 0",
    ...Array.from({ length: 2 + random.below(3) }, (_, number) => triggerOf(random, number)),
    ...[wholeTriggerOf, auditTriggerOf, policyOf].flatMap((make) =>
      random.below(3) === 0 ? make(random) : [],
    ),
    ...circumstances.filter(() => random.below(3) === 0),
  ],
  opening: `set local app.n = 0; set local app.hides = ${random.pick([2, 4])}; set local app.actor = 'ann';
    ${random.pick(["", "", "set local role clerk"])}`,
  writes: Array.from({ length: writes }, () => ({ ...writeOf(random), stays: random.below(4) === 0 })),
});
