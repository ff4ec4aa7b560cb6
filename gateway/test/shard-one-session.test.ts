// needs: postgres
/** Code on every shard sees one session: its temporary objects, its backend and its call stack. */
import { readFileSync } from "node:fs";
import { builtInNamed } from "@quorate/sharding/built-ins.ts";
import t, { type Test } from "tap";
import { failure } from "../src/shards/connections/messages.ts";
import { backendAtHome } from "../src/shards/questions/backend.ts";
import { readable, wire } from "./lib/raw-client.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const twins = await startTwins(t);
const { same, errorsOf } = twins;

/** Key 1 is at home, and the keys 2 and 4 are on the two other shards. */
const keys = [1, 2, 4];

const fn = (head: string, body: string, options = ""): string =>
  `create or replace function ${head} language plpgsql ${options} as $$ ${body} $$`;

/** Replaces the code of the trigger that fills the column "note". */
const stamps = (body: string, variables = ""): string =>
  fn("stamp() returns trigger", `declare ${variables} begin new.note := 'nobody'; ${body}; return new; end`);

const update = (k: number): string => `update accounts set total = 1 where k = ${k} returning note`;
const updates = keys.map(update);

async function onShards(t: Test, sql: string): Promise<void> {
  t.equal(await errorsOf(sql), "", sql);
}

const briefly = (t: Test, steps: readonly Step[], fails = 0) =>
  same(t, ["begin", ...steps, "rollback"], fails);

await t.test("the schema", async (t) => {
  await same(t, [
    "create table accounts (k int, total int default 0, note text)",
    "create table docs (k int, id int)",
    "create table members (k int, email text unique, made timestamptz default '2026-01-01')",
    "create table plans (k int, email text unique); create table sessions (pid int, k int)",
    "create table guests (k int, email text unique)",
  ]);
  await onShards(
    t,
    `select quorate.shard_table('accounts', 'k'), quorate.shard_table('docs', 'k'), quorate.shard_table('members', 'k'),
      quorate.reference_table('plans'), quorate.reference_table('sessions')`,
  );
  await same(t, [
    "insert into accounts values (1), (2), (4); insert into docs values (1, 1), (2, 2), (4, 3), (2, 5)",
    stamps("null"),
    "create trigger stamp before update on accounts for each row execute function stamp()",
    "alter table docs enable row level security, force row level security; create policy own on docs using (true)",
  ]);
});

const found = (condition: string): string => `if ${condition} then new.note := 'found'; end if`;
const caught = (statement: string): string =>
  `begin ${statement}; new.note := 'found'; exception when others then null; end`;

/** The ways to look for the table and the function that have this prefix. */
const tests = (name: string): string[] => [
  found(`to_regclass('pg_temp.${name}_table') is not null`),
  found(`exists (select from (values (true)) v (x) where x = (to_regclass('${name}_table') is not null))`),
  found(`to_regtype('${name}_table') is not null`),
  found(`to_regtype('pg_temp.${name}_table[]') is not null`),
  found(`pg_input_is_valid('${name}_table', 'regclass')`),
];
const uses = (name: string): string[] => [
  caught(`perform from ${name}_table`),
  caught(`perform has_table_privilege('${name}_table', 'select')`),
  caught(`perform pg_temp.${name}_function()`),
  caught(`perform null::${name}_table`),
  caught(`perform null::pg_temp.${name}_table`),
  found(`to_regproc('pg_temp.${name}_function') is not null`),
  found(`to_regprocedure('pg_temp.${name}_function()') is not null`),
  found(`exists (select from pg_class where oid = to_regclass('${name}' || '_table'))`),
  found(`exists (select from pg_tables where tablename in ('${name}_table', 'none'))`),
  found(`exists (select from information_schema.tables where upper(table_name) = upper('${name}_table'))`),
  found(`exists (select from pg_class where relnamespace = pg_my_temp_schema() and relname ~ '^${name}')`),
  found(`exists (select from pg_proc where proname = '${name}_function')`),
  found(`exists (select from pg_type where typname = '${name}_table')`),
];

await t.test("code away from home doesn't miss the session's temporary objects", async (t) => {
  await same(t, [
    "create temp table my_table ()",
    "create function pg_temp.my_function() returns int language sql as 'select 1'",
  ]);
  const answered = [
    ...tests("my"),
    ...tests("other"),
    ...uses("other").filter((each) => !/(perform |::)pg_temp/.test(each)),
    found("pg_my_temp_schema() <> 0"),
    "select string_agg(attname, ',' order by attnum) into new.note from pg_attribute where attrelid = tg_relid and attnum > 0",
    "select count(*) into new.note from pg_tables where schemaname = 'public' and tablename not like 'pg%'",
    "select count(*) into new.note from pg_tables where schemaname = 'public' and tablename = 'my_table'",
    "select count(*) into new.note from pg_class where oid = tg_relid and relpersistence = 't'",
    "select count(*) into new.note from information_schema.columns where table_name = tg_table_name",
    "perform from pg_class where relispartition and relname like 'my_%'",
    "perform from pg_class where relispartition and relname = 'my_table'",
    "perform from pg_class where relispartition and right(relname, 6)::int >= 202601",
    "perform from pg_class where relnatts > 999 and right(relname, 6)::int >= 202601",
    "perform from pg_class join pg_inherits on inhrelid = oid where relname like 'my_%'",
    "perform from pg_namespace where nspowner = 0 and right(nspname, 6)::int > 0",
    "perform from pg_tables where schemaname = current_schema() and tablename = 'my_table'",
  ];
  const refused = [
    ...uses("my"),
    found("exists (select from pg_class where relpersistence = 't')"),
    found("exists (select from pg_class where relnamespace = pg_my_temp_schema())"),
  ];
  const cases = [...answered, ...refused];
  const runs = (code: string): string =>
    `update accounts set total = ${cases.indexOf(code)} where k = 2 returning note /* ${code} */`;
  await same(t, [
    stamps(`case new.total ${cases.map((code, at) => `when ${at} then ${code};`).join(" ")} end case`),
    ...answered.map(runs),
  ]);
  for (const code of refused) {
    t.match(await errorsOf(runs(code)), /CQR011.*temporary/, code);
  }
  await onShards(t, `begin; ${stamps("perform from my_table")}`);
  t.match(
    await errorsOf(
      "do $$ begin update accounts set total = 1 where k = 2; exception when undefined_table then null; end $$",
    ),
    /CQR011.*temporary/,
    "the handler is on another shard than the trigger",
  );
  await onShards(t, "rollback");
  await same(t, ["discard temp"]);
});

await t.test("other shards follow the temporary tables as they come and go", async (t) => {
  const extended = keys.map((k) =>
    bound("update accounts set total = 1 where k = $1 returning note", `${k}`),
  );
  await same(t, [
    stamps(found("to_regclass('pg_temp.mark') is not null")),
    ...extended,
    "create temp table mark ()",
    ...extended,
    "update accounts set total = 2",
    "select note from accounts order by k",
    "begin; savepoint s; drop table mark",
    ...updates,
    "rollback to s",
    ...updates,
    "commit",
  ]);
  const other = await twins.client();
  t.same((await other.query(update(2))).rows, [{ note: "nobody" }], "another session has none");
  await other.end();
  await same(t, [
    "drop table mark",
    ...extended,
    "begin; create temp table mark () on commit drop",
    ...updates,
    "commit",
    ...updates,
    `do $$ begin create temp table mark () on commit drop; update accounts set total = 3 where k = 2; end $$`,
    "select note from accounts order by k",
    ...updates,
  ]);
});

await t.test("a policy that reads a temporary table hides no rows silently", async (t) => {
  const tenant = fn(
    "tenant() returns int",
    "begin return (select k from mine); exception when undefined_table then return null; end",
    "stable",
  );
  for (const sql of ["select id from docs", "select id from docs where k = 2", "update docs set id = id"]) {
    await onShards(t, `begin; ${tenant}; alter policy own on docs using (k = tenant())`);
    await onShards(t, "create temp table mine as select 2 as k");
    t.match(await errorsOf(sql), /CQR011.*temporary/, sql);
    await onShards(t, "rollback");
  }
  await onShards(t, "begin; create temp table guest ()");
  await onShards(
    t,
    "alter policy own on docs using (not exists (select from pg_tables where tablename = 'guest'))",
  );
  t.match(await errorsOf("select id from docs where k = 2"), /CQR011.*temporary/);
  await onShards(t, "rollback");
});

await t.test("a policy finds the session's row in a reference table by its backend", async (t) => {
  await briefly(t, [
    "alter policy own on docs using (k in (select k from sessions where pid = pg_backend_pid()))",
    "insert into sessions values (pg_backend_pid(), 2)",
    "select id from docs order by 1",
    "select id from docs where k = 2 order by 1",
    "insert into docs values (2, 6)",
  ]);
});

await t.test("the gateway tells the backend at home even if home answers no question", async (t) => {
  const context = {
    shardSessions: { home: "a", atHand: "a", all: [], homeBranch: { server: { processId: 4711 } } },
    transactions: {},
    askShard: () => Promise.reject(failure({ code: "57P03", message: "it has not answered" })),
  };
  t.equal(await backendAtHome(context as unknown as Parameters<typeof backendAtHome>[0]), "4711");
});

await t.test("other code finds its own backend among the shard's processes", async (t) => {
  const activity = "select state into new.note from pg_stat_activity where";
  await briefly(t, [
    fn("my_activity() returns setof pg_stat_activity", "begin return query table pg_stat_activity; end"),
    ...[
      `${activity} pid = pg_backend_pid()`,
      `${activity} pid is not distinct from me`,
      `${activity} pid = any (array[me])`,
      "select state into new.note from my_activity() where pid = pg_backend_pid()",
      "select count(*) > 0 into new.note from pg_lock_status() where pid = pg_backend_pid()",
      "execute format('select state from pg_stat_activity where pid = %s', pg_backend_pid()) into new.note",
    ].flatMap((code) => [stamps(code, "me int := pg_backend_pid();"), `${update(2)} /* ${code} */`]),
  ]);
});

await t.test("a trigger may mention large objects if it uses none", async (t) => {
  await briefly(t, [
    stamps(
      `new.note := case when blob is null then 0 else length(lo_get(blob)) end;
      perform lo_unlink(oid) from pg_am where amname = 'none'; perform lo_get(blob), lo_put(1, 0, chunk);
      perform pg_sequence_last_value(blob); perform pg_listening_channels()`,
      "blob oid; chunk bytea;",
    ),
    ...updates,
  ]);
});

await t.test("a call carries only the start of a long stack", async (t) => {
  await onShards(t, `begin; ${stamps("get diagnostics new.note = pg_context")}`);
  await onShards(t, fn("inner_call() returns void", "begin update accounts set total = 0 where k = 2; end"));
  await onShards(t, "do $$ begin execute format('select inner_call(), %L', repeat('é', 50000)); end $$");
  await onShards(
    t,
    "select 1 / (octet_length(note) < 10000 and note ~ 'inner_call')::int from accounts where k = 2",
  );
  await onShards(t, "rollback");
});

await t.test("a called statement has its caller's stack, time and role", async (t) => {
  await briefly(t, [
    stamps("get diagnostics new.note = pg_context"),
    fn(
      "blessed() returns void",
      `begin ${keys.map((k) => `update accounts set total = 0 where k = ${k};`).join(" ")} end`,
    ),
    "select blessed()",
    "select note from accounts order by k",
    stamps("new.note := statement_timestamp() || current_setting('role') || current_query()"),
    "select blessed()",
    "select count(distinct note) from accounts",
  ]);
});

await t.test(
  "each built-in function that isn't immutable has a class, and the extension agrees",
  async (t) => {
    const client = await (twins.servers[0] as (typeof twins.servers)[number]).connect("", "app");
    const { rows } = await client.query<{ name: string; varies: boolean; call: string }>(
      `select proname as name, provolatile = 's' and quorate.varies(provolatile, pronamespace, proname) as varies,
      format('%I(%s)', proname, (select string_agg(format('''1''::%s', a::regtype), ',') from unnest(proargtypes) a)) as call
    from pg_proc where oid < 16384 and pronamespace = 'pg_catalog'::regnamespace and provolatile <> 'i'`,
    );
    await client.end();
    const classOf = (name: string) => builtInNamed(name)?.class;
    const namesOf = (test: (row: (typeof rows)[number]) => boolean): string[] => [
      ...new Set(rows.filter(test).map(({ name }) => name)),
    ];
    t.same(
      namesOf(({ name }) => classOf(name) === undefined),
      [],
      "add these to lib/sharding/src/built-ins.ts",
    );
    t.same(
      namesOf(({ name, varies }) => varies && classOf(name) === "same"),
      [],
      "quorate.varies() knows better",
    );

    const source = (file: string): string =>
      readFileSync(new URL(`../../extension/src/sharding/${file}.c`, import.meta.url), "utf8");
    /** The macro of an overloaded function ends with the types of its arguments. */
    const namedIn = (...files: string[]): string[] =>
      files.flatMap((file) =>
        [...source(file).matchAll(/\bF_(\w+)/g)].flatMap(([, macro = ""]) =>
          namesOf(({ name }) => `${macro.toLowerCase()}_`.startsWith(`${name}_`))
            .sort()
            .slice(-1),
        ),
      );
    const replaced = namedIn(
      ...["planner/substitutes", "sequences/sequence_calls", "statistics/sizes"],
      ...["session/session_locks", "calls/maintenance", "session/hidden_tables"],
    );
    t.same(
      replaced.filter((name) => classOf(name) !== "carried"),
      [],
      "what the extension replaces is carried",
    );
    const known = [
      ...replaced,
      ...namedIn("calls/stand_ins", "calls/built_ins", "guards/guards", "catalog/queries"),
    ];
    t.same(
      namesOf(({ name }) => classOf(name) === "carried" && !known.includes(name)),
      [],
      "and the other way round",
    );

    await same(t, [
      fn("stamp() returns trigger", `begin ${caught("execute 'select ' || new.note")}; return new; end`),
    ]);
    for (const { call } of rows.filter(
      ({ name }) => classOf(name) === "refused" && !/^lo_(im|ex)port/.test(name),
    )) {
      t.match(await errorsOf(`update accounts set note = $$${call}$$ where k = 2`), /CQR011/, call);
    }
    await same(t, ["create function size_of(oid) returns int language sql as 'select length(lo_get($1))'"]);
    t.match(await errorsOf("update accounts set note = 'size_of(1)' where k = 2"), /CQR011/, "not inlined");
    await same(t, [
      "select lo_from_bytea(4711, 'x')",
      "update accounts set note = 'lo_get(4711)' where k = 1 returning note",
      "update accounts set note = 'pg_is_in_recovery()' where k = 2 returning note",
    ]);
  },
);

await t.test("a statement that is started again finds what its first attempt found", async (t) => {
  const calls = (name: string, body: string): Step[] => [
    fn(
      `${name}() returns text`,
      `declare c refcursor := '${name}'; x text := 'done'; begin ${body}; update accounts set total = 5 where k = 2; return x; end`,
    ),
    bound(`select ${name}()`),
  ];
  await same(t, [
    stamps("null"),
    "create sequence counter; select nextval('counter')",
    ...calls("current_value", "x := currval('counter'); perform nextval('counter')"),
    `create table jobs (n int); ${fn(
      "takes() returns trigger",
      "declare c refcursor := 'closes'; begin fetch c into new.n; update accounts set total = 6 where k = 2; return new; end",
    )}; create trigger takes before insert on jobs for each row execute function takes()`,
    "declare closes cursor with hold for select generate_series(1, 5)",
    "insert into jobs values (0) returning n",
    ...calls("closes", "fetch c into x; close c"),
    "do $$ begin execute 'prepare once as select 1'; end $$",
    ...calls("deallocates", "begin execute 'deallocate once'; exception when others then x := 'gone'; end"),
    "select setseed(0.5)",
    ...calls("draws", "x := random()"),
    "do $$ begin perform random(); commit; end $$",
    "select random()",
  ]);
});

await t.test("random() continues the series of setseed() on every shard", async (t) => {
  const drawn = "concat_ws(' ', random(), random(1, 1000), random(max => 9.99, min => 0), random_normal())";
  await same(t, [
    stamps(`new.note := ${drawn}`),
    ...["select setseed(0.25)", "set seed = 0.75", "select setseed(-1)"].flatMap((seeds) => [
      seeds,
      ...updates,
      "select random()",
    ]),
    bound("insert into docs values ($1, random(100, 999)) returning id", "4"),
    "do $$ begin perform setseed(0.5); update accounts set total = 1 where k = 2; end $$",
    "select note from accounts where k = 2",
  ]);
  await briefly(t, ["select setseed(0.1) from accounts where k = 4", ...updates]);
  await briefly(t, [
    "select setseed(0.5)",
    "with u as (update accounts set total = random(1, 999) returning total) select sum(total) from u",
  ]);
  const client = await twins.raw();
  const warningsOf = async (...messages: Buffer[]): Promise<string[]> => {
    client.send(...messages);
    return readable(await client.until(1)).filter((line) => /^[NE] /.test(line));
  };
  const copy = [wire.query("copy accounts (k, note) from stdin"), wire.copyData("2\t77\n"), wire.copyDone()];
  await warningsOf(
    wire.query("begin; alter table accounts alter total set default random(1, 1); savepoint s"),
  );
  t.same(await warningsOf(...copy), [], "another session has no seed");
  await warningsOf(wire.query("rollback to s; select setseed(0.5)"));
  t.match(
    await warningsOf(...copy),
    [/random\(\) on shard "s\d" does not follow/],
    "a default of COPY can't make calls",
  );
  await warningsOf(wire.query("rollback"));
  await client.close();
});

await t.test(
  "a trigger that only a far action reaches finds the session's temporary table and seed",
  async (t) => {
    await same(t, [
      `create table owners (k int not null, id int primary key);
     create table pets (k int not null, owner int references owners on update cascade, note text)`,
    ]);
    await onShards(t, "select quorate.shard_table('owners', 'k'), quorate.shard_table('pets', 'k')");
    await onShards(t, "select quorate.far_foreign_key('pets', 'pets_owner_fkey')");
    await briefly(t, [
      "insert into owners values (1, 1); insert into pets values (4, 1)",
      stamps("new.note := concat(to_regclass('pg_temp.visitors') is null, random(1, 1000000))"),
      "create trigger stamp before update on pets for each row execute function stamp()",
      "create temp table visitors (name text)",
      "select setseed(0.25)",
      "update owners set id = 2 where k = 1",
      "table pets",
    ]);
  },
);

await t.test("Sequelize's findOrCreate() commits", async (t) => {
  const create = (table: string, k: number, email: string): string =>
    `CREATE OR REPLACE FUNCTION pg_temp.testfunc(OUT response "${table}", OUT sequelize_caught_exception text) RETURNS RECORD AS $f$
      BEGIN INSERT INTO "${table}" ("k","email") VALUES (${k},'${email}') RETURNING * INTO response;
      EXCEPTION WHEN unique_violation THEN GET STACKED DIAGNOSTICS sequelize_caught_exception = PG_EXCEPTION_DETAIL; END $f$ LANGUAGE plpgsql;
      SELECT (testfunc.response)."k", (testfunc.response)."email", testfunc.sequelize_caught_exception FROM pg_temp.testfunc();
      DROP FUNCTION IF EXISTS pg_temp.testfunc();`;
  for (const table of ["guests", "members", "plans"]) {
    const find = `select k from ${table} where email = 'a' limit 1`;
    await same(
      t,
      [
        ...["start transaction", find, create(table, 2, "a"), "commit"],
        ...["start transaction", create(table, 4, "a"), find, "commit"],
        ...["start transaction", update(4), "savepoint s", create(table, 2, "b"), create(table, 1, "c")],
        ...["savepoint s", create(table, 4, "d"), "rollback to s"],
        ...[
          create(table, 4, "e").replace("FROM pg_temp", ", 1 / 0 FROM pg_temp"),
          "rollback to s",
          update(2),
          "commit",
        ],
        ...[
          "begin",
          ...create(table, 2, "h")
            .split(/;\n +(?=SELECT|DROP)/)
            .map((each) => bound(each)),
          "commit",
        ],
        ...["begin", `alter table ${table} add later int`, create(table, 2, "i"), "commit"],
        create(table, 4, "j"),
        `select k, email from ${table} order by 2`,
      ],
      1,
    );
    // The first attempt may get 40001, because a function can't extend a snapshot.
    const once = ["start transaction isolation level serializable", find, create(table, 4, "f")];
    for (const step of [...once, "rollback"]) {
      t.match(await errorsOf(step), /^$|C40001/);
    }
    await same(t, [...once, "commit"]);
  }
});
