// needs: nothing
import t from "tap";
import { Facts } from "../src/facts/facts.ts";
import { fleetLimits } from "../src/facts/large-texts.ts";
import { nature } from "../src/facts/nature.ts";
import { pins, type StatementFacts } from "../src/facts/statement-facts.ts";
import { writingFunctions } from "../src/facts/words.ts";

const facts = await Facts.load();
facts.addSafeFunctions(["count", "now", "nextval", "lastval", "set_config", "pg_advisory_lock", "setseed"]);
const factsOf = (sql: string): StatementFacts => {
  const bytes = Buffer.from(sql);
  return facts.of(bytes, 0, bytes.length);
};

t.test("a text of very many parts isn't parsed", async (t) => {
  const list = "1,".repeat(20_000);
  const { parses } = facts.counts;
  for (const first of ["", "E'\\'',", "1 as a$$,", "/* ' */", "-- '\n", "$a$'$a$,", `"'",`]) {
    const found = factsOf(`explain select ${first}${list}'' as b$$`);
    t.match(found, { read: false, probe: true, nature: nature.commits, pins: 0 }, first);
  }
  factsOf(`explain select ${"+".repeat(19_000)}1`);
  factsOf(`explain select '${"x".repeat(2_000_000)}'`);
  t.equal(factsOf(`select ${list}1; load 'x'`).pins, pins.opaque);
  t.equal(factsOf(`select ${list}setseed(0)`).pins, pins.opaque);
  t.equal(facts.counts.parses, parses);
  t.equal(factsOf(`explain select '${list}', $$${list}$$`).probe, false, "control: a string is one part");
});

t.test("settings become effects that can be replayed", async (t) => {
  const effects = (sql: string) => factsOf(sql).effects;
  t.same(effects("set work_mem = '64MB'"), [{ kind: "set", name: "work_mem", value: "64MB" }]);
  t.same(effects('SET search_path TO a, "B", "$user"'), [
    { kind: "set", name: "search_path", value: 'a, "B", "$user"' },
  ]);
  t.same(effects("set time zone 'UTC'"), [{ kind: "set", name: "timezone", value: "UTC" }]);
  t.same(effects("set x.y = -3"), [{ kind: "set", name: "x.y", value: "-3" }]);
  t.same(effects("set x.y = 0"), [{ kind: "set", name: "x.y", value: "0" }]);
  t.same(effects("reset work_mem"), [{ kind: "set", name: "work_mem", value: null }]);
  t.same(effects("reset all"), [{ kind: "reset-all" }]);
  t.same(effects("select set_config('A.b', 'v', false)"), [{ kind: "set", name: "a.b", value: "v" }]);
  t.same(effects("begin; set a.b = 1; rollback to s; commit"), [
    { kind: "begin" },
    { kind: "set", name: "a.b", value: "1" },
    { kind: "rollback-to", name: "s" },
    { kind: "commit" },
  ]);
  t.equal(effects("set local work_mem = '64MB'"), null);
  t.equal(effects("select set_config('a.b', 'v', true)"), null);
  t.equal(factsOf("select set_config('a.b', 'v', true)").probe, false);
});

t.test("what can't be told from the text is probed", async (t) => {
  for (const sql of [
    "select set_config('a.b', v, false) from t",
    "set time zone interval '1' hour to minute",
    "set default_text_search_config = mine",
    "select set_config('default_text_search_config', 'mine', false)",
    "set role x",
    "set session characteristics as transaction isolation level serializable",
    "do $$ begin end $$",
    "call p()",
    "select f()",
    "create temp table t (a int)",
    "create table pg_temp.t (a int)",
    "select 1 as a into temp t",
    "declare c cursor with hold for select 1",
    "listen x",
    "select pg_advisory_lock(1)",
    "drop table t",
    "this is no statement",
  ]) {
    t.equal(factsOf(sql).probe, true, sql);
    t.equal(factsOf(sql).read, false, sql);
  }
  for (const sql of ["close c", "listen x", "unlisten x", "unlisten *"]) {
    t.equal(factsOf(sql).ddl, false, `${sql}: changes no definitions`);
  }
  t.equal(factsOf("listen x; drop table t").ddl, true);
  t.equal(factsOf("drop table t; listen x").ddl, true);
  for (const sql of [
    "begin",
    "select 1 as count",
    "declare c cursor for select 1",
    "copy t from stdin",
    "show all",
  ]) {
    t.equal(factsOf(sql).probe, false, sql);
  }
});

t.test("pins and prepared statements by name", async (t) => {
  t.equal(factsOf("select lastval()").pins, pins.sequence);
  t.equal(factsOf("select setseed(0.5)").pins, pins.seed);
  t.equal(factsOf("load 'x'").pins, pins.lasting);
  t.equal(factsOf("select * from hypopg_create_index($1)").pins, pins.lasting);
  t.equal(factsOf("select extensions.hypopg_hide_index(1)").pins, pins.lasting);
  for (const sql of [
    "set temp_buffers = 100",
    "set local temp_buffers = 100",
    "select set_config('temp_buffers', '100', true)",
  ]) {
    t.equal(factsOf(sql).pins, pins.buffers, sql);
  }
  t.equal(factsOf("reset temp_buffers").pins, 0);
  for (const sql of ["prepare a as select 1", "execute a", "deallocate a", "explain execute a"]) {
    t.equal(factsOf(sql).sqlPrepare, true, sql);
  }
  t.same(factsOf("deallocate all").effects, [{ kind: "deallocate-all" }]);
  t.equal(factsOf("deallocate all").sqlPrepare, false);
});

t.test("the second look at a text costs no parse", async (t) => {
  factsOf("set a.c = 5");
  const before = facts.counts.parses;
  factsOf("set a.c = 5");
  t.equal(facts.counts.parses, before);
});

t.test("nor does the same statement with other values", async (t) => {
  const texts = [
    "select f(1), 'it''s' -- one",
    "select f(23.5), 'a \"b\" $$ /* -- 5' -- two",
    "select f(1), 'set_config(''my.own'', null, false)' -- three",
    "select g(1), 'it''s'",
    'select f(1), "1" from "a""b"',
    "select f1(1) from t2",
    "select f2(1) from t2",
    "update t set a = f($1) where b = '1'",
    "select f(1a)",
    "select * from (values (1, 2)) as v(a, b)",
    "select * from (values (3, 4)) as v(a, b)",
  ];
  const together = await Facts.load();
  for (const text of texts) {
    const alone = await Facts.load();
    const [one, other] = [together, alone].map((each) => each.of(Buffer.from(text), 0, text.length));
    t.same(one, other, text);
  }
  t.equal(together.counts.parses, texts.length - 2, "two are like others before them");
  t.equal(factsOf(texts[2] as string).pins, pins.opaque, "a value that may be a statement counts");
});

t.test("many rows with a function of one's own aren't parsed", async (t) => {
  const before = facts.counts.parses;
  const rows = Array.from({ length: 50_000 }, (_, row) => `(${row}, f('row ${row}'))`);
  const many = factsOf(`insert into t values ${rows.join()}`);
  t.equal(facts.counts.parses, before);
  t.same(many, factsOf("insert into t values (1, f('row 1'))"));
});

t.test("what can be left of a statement that is cut short", async (t) => {
  const natures = (texts: readonly string[]) => [...new Set(texts.map((text) => factsOf(text).nature))];
  const reads = ["select 1", "begin", "start transaction read only", "show work_mem", "values (1)"];
  t.same(natures(reads), [nature.reads]);
  const atomic = [
    "insert into t values (1)",
    "select f(1)",
    "create table t (a int)",
    "create index on t (a)",
    "alter table t detach partition p",
    "drop index i",
    "copy t from stdin",
    "insert into t values (1); update t set a = 2",
    "select nextval('s')",
    "set work_mem = '1MB'",
  ];
  t.same(natures(atomic), [nature.atomic]);
  const commits = [
    "call p()",
    "do $$ begin commit; end $$",
    "vacuum t",
    "create index concurrently on t (a)",
    "drop index concurrently i",
    "reindex table concurrently t",
    "alter table t add b int, detach partition p concurrently",
    "create database d",
    "alter system set work_mem = '1MB'",
    "commit prepared 'x'",
    "copy t to program 'mail'",
    "insert into t values (1); commit; insert into t values (2)",
    "commit",
    "what the parser doesn't know",
  ];
  t.same(natures(commits), [nature.commits]);
});

t.test("functions of PostgreSQL's own that write aren't taken for reads", async (t) => {
  const own = await Facts.load();
  own.addSafeFunctions([...writingFunctions, "lo_get", "abs"]);
  const natureOf = (sql: string): number => own.of(Buffer.from(sql), 0, sql.length).nature;
  for (const name of writingFunctions) {
    t.equal(natureOf(`select ${name}()`), nature.atomic, name);
    t.equal(natureOf(`select pg_catalog . ${name} /* seen by the parser */ ()`), nature.atomic);
    t.equal(natureOf(`select pg_catalog.${name}()`), nature.atomic);
    t.equal(natureOf(`select "${name}"()`), nature.atomic);
  }
  t.equal(natureOf("select lo_get(1)"), nature.reads);
  t.equal(natureOf("select abs /* seen by the parser */ (1)"), nature.reads);
});

t.test("blanks take as long as they are many, not as their square", async (t) => {
  const before = process.cpuUsage();
  t.ok(factsOf(`${" ".repeat(100_000)}begin`).effects?.length === 1);
  t.notOk(factsOf(" ; ;; ").probe, "nothing at all");
  t.ok(process.cpuUsage(before).user < 1_000_000);
});

t.test("a deeply nested text isn't parsed, but a flat one of the same length is", async (t) => {
  const { parses } = facts.counts;
  for (const [before, after = ""] of [
    ["1 + "],
    ["not "],
    ["(", ")"],
    ["f(0, ", ")"],
    ["array[", "]"],
    ["(a and ", ")"],
    ["", "::int"],
  ] as const) {
    const found = factsOf(`explain select ${before.repeat(2_500)}1${after.repeat(2_500)}`);
    t.match(found, { read: false, probe: true, pins: 0 }, before + after);
  }
  t.equal(facts.counts.parses, parses);
  for (const each of ["(1), ", "a = 1 or "]) {
    t.equal(factsOf(`explain select ${each.repeat(2_500)}1`).probe, false, each);
  }
});

t.test("texts that are nested too deeply don't spoil the parser for others", async (t) => {
  for (let each = 0; each < 50; each++) {
    factsOf(`explain select ${each}${"+1".repeat(9_900)}`);
  }
  t.same(factsOf("savepoint after_them").effects, [{ kind: "savepoint", name: "after_them" }]);
  const long = `begin${" ".repeat(5_000)}`;
  t.same(factsOf(long).effects, [{ kind: "begin" }]);
});

t.test("a long text that comes right after a deeply nested one is parsed like a short one", async (t) => {
  const short = "set app.tenant = 'secret'";
  factsOf(`explain select 'deep'${"+1".repeat(9_900)}`);
  t.same(factsOf(`${short}${" ".repeat(5_000)}`), factsOf(short));
});

t.test("no text changes what is found about another client's text", async (t) => {
  const after = async (...texts: string[]) => {
    const fresh = await Facts.load(fleetLimits);
    return texts.map((sql) => fresh.query(Buffer.from(`${sql}\0`), 0, sql.length).facts).at(-1);
  };
  for (const [forged, honest] of [
    ["select *--\0\nfrom pay(1)", "select *\nfrom pay(7)"],
    ["\0select * from t u(a)", "select * from t u(a)"],
    [`select 1/*${" ".repeat(3_000)};x*/ from t u(a)`, "select 1 from t u(a)"],
    ["select 1.2.3 from t u(a)", "select 1 from t u(a)"],
    ["select 1::float(99) from t u(a)", "select 1::float(9) from t u(a)"],
  ] as const) {
    t.same(await after(forged, honest), await after(honest), honest);
  }
});
