// needs: postgres
/** What counts as the same query, and that no constant can be read. */
import { Random } from "@quorate/lab/random.ts";
import t from "tap";
import { fingerprintOf, withoutConstants } from "../src/facts/fingerprint.ts";

const of = (sql: string): number => fingerprintOf(Buffer.from(sql), 0, Buffer.byteLength(sql));
const text = (sql: string): string => withoutConstants(Buffer.from(sql), 0, Buffer.byteLength(sql));

t.test("the same query, whatever its constants are", (t) => {
  const same = [
    ["select * from t where a = 1", "SELECT *\nFROM t WHERE a=$1;", "select * from t where a = 'x' -- why"],
    ["select * from t where a in (1)", "select * from t where a in (1, 'b', $3, null)"],
    [
      "insert into t values (1, 'a')",
      "insert into t values ($1,$2), ($3,$4)",
      "insert into t values (1,null),(2,'b')",
    ],
    ["select 0x1F, 1e5", "select 1_000, .5", "select E'it\\'s', $$a$$", "select $x$ $$ $x$, U&'\\0041'"],
    ["savepoint a1", "savepoint b2"],
    ["fetch 10 from c", 'fetch all from "d"'],
    ["set search_path = one", "set search_path to two, public"],
  ];
  for (const [first = "", ...others] of same) {
    for (const each of others) {
      t.equal(of(each), of(first), `${each} = ${first}`);
    }
  }
  const firsts = same.map(([first = ""]) => of(first));
  t.equal(new Set(firsts).size, firsts.length, "control: others differ");
  const different = [
    "select a from t",
    "select b from t",
    "select a from t2",
    'select "A" from t',
    "select a, a from t",
  ];
  t.equal(new Set(different.map(of)).size, different.length);
  t.not(of("select a -- x\r from t"), of("select a"), "a carriage return ends a comment");
  t.not(of("select * from t where a is null"), of("select * from t where a is true"));
  t.end();
});

t.test("a long text counts by its beginning, however many rows it has", (t) => {
  const insert = (count: number, column = "a") =>
    `insert into t (${column}) values ${Array.from({ length: count }, (_, at) => `(${at}, 'v${at}')`).join(", ")}`;
  for (const count of [2, 300, 301, 302, 303, 304, 305, 100_000]) {
    t.equal(of(insert(count)), of(insert(1)), `${count} rows`);
  }
  t.not(of(insert(1_000, "b")), of(insert(1_000)));
  const long = (value: string) =>
    `select ${value}, ${Array.from({ length: 900 }, (_, at) => `c${at} + d`).join(", ")}`;
  t.equal(of(long("1")), of(long("'a longer one'")), "where it ends doesn't depend on constants");
  t.end();
});

t.test("each statement of a text counts, and so does the whole name of a setting", (t) => {
  const shown = {
    "rollback; begin; select 1": "rollback; begin; select ?",
    "; begin ;; set local app.tenant_id = secret; select 1;": "begin; set local app.tenant_id = ?; select ?",
    "savepoint secret; update t set a = b": "savepoint ?; update t set a = b",
    'set session "app".org to secret, secret': 'set session "app".org to ?',
    "set session = secret": "set session = ?",
    "set local role secret": "set local role ?",
    "set a.b = ';secret'; notify c, $$;secret$$ /* ;secret */; end": "set a.b = ?; notify ?; end",
    'listen ";secret"; select a': "listen ?; select a",
  };
  for (const [sql, expected] of Object.entries(shown)) {
    t.equal(text(sql), expected);
  }
  t.not(of("set app.a = 1; select a"), of("set app.a = 1; delete from t"));
  t.not(of("set app.a = 1"), of("set app.b = 1"));
  t.equal(of("begin; savepoint a1; set app.a = x"), of("begin; savepoint b2; set app.a to 'y', z;"));
  t.end();
});

t.test("no constant is shown", (t) => {
  t.equal(
    text("select  a, 'secret' from t /* secret */ where b in (1, 2);"),
    "select a, ? from t where b in (?)",
  );
  t.equal(text("alter role x password 'secret'"), "alter role x password ?");
  t.equal(text("set my.key = secret"), "set my.key = ?");
  // What a backslash means depends on settings, so nothing after it is shown.
  t.equal(text("select 'a\\' || secret || '"), "select ?");
  const random = new Random(1);
  const quoted = [
    (value: string) => `'${value}'`,
    (value: string) => `E'\\'${value}\\\\'`,
    (value: string) => `'it''s ${value}'`,
    (value: string) => `$$${value}$$`,
    (value: string) => `$a$ $$${value} $a$`,
    (value: string) => `B'${value}'`,
    (value: string) => `U&'${value}'`,
    (value: string) => `/* ${value} /* */ */ 1`,
    (value: string) => `-- ${value}\n`,
    () => "7531902",
    () => "0x7531902",
    () => "1e7531902",
  ];
  const parts = ["select", "(", ")", ",", "a", '"b c"', "+", "-", "::text", "in (", ";", "values (", "é"];
  for (let round = 0; round < 2_000; round++) {
    let sql = "";
    for (let part = random.below(30); part >= 0; part--) {
      sql += random.below(3) === 0 ? random.pick(quoted)("secret7531902") : random.pick(parts);
      sql += random.below(2) === 0 ? " " : "\n";
    }
    const shown = text(sql);
    if (/secret|7531902/.test(shown)) {
      t.fail(`${sql} is shown as ${shown}`);
    }
    const cut = sql.slice(0, random.below(sql.length + 1));
    if (/secret|7531902/.test(text(cut))) {
      t.fail(`${cut} is shown as ${text(cut)}`);
    }
  }
  t.end();
});

t.test("a value that is written as a name is a constant, too", (t) => {
  const statements = [
    "alter role r set app.key to @",
    "ALTER USER ALL IN DATABASE d SET app.key = a, @",
    "alter role set set local to @",
    "alter role r set role @",
    "alter database d set time zone @",
    "alter system set app.key = @",
    "create or replace function f(a int) returns int set a.b = 1 set app.key = @ return 1",
    "create procedure p() language sql set app.key to @ as ''",
    "alter routine f(int) stable set app.key to @",
    "create table t (a int, unique (a) with (k = @)) with (toast.k = @, l = @)",
    "alter table t add check (a > 0), alter a set (k = @)",
    "create index on t using gist (a ops (k = @)) with (k = @)",
    "explain (format @) create table t with (k = @) as select 1",
    "create subscription s connection @ publication p",
    "alter subscription s set (slot_name = @)",
    "create text search dictionary d (template = simple, stopwords = @)",
    "create collation c (locale = @)",
    "create database d locale @",
    "create extension e version @",
    "alter extension e update to @",
    "copy t (a) from stdin with (null @, force_null (a, @), default @)",
    "copy (select a from t where b) to stdout (null @)",
    "vacuum (index_cleanup @) t",
    "create trigger g after insert on t for each row when (a = b) execute function s.f(1, @, @)",
    // PostgreSQL refuses these, but statements that fail are listed, too.
    "create user u with login password @",
    "alter user mapping for u server s options (user @, set password @)",
  ];
  for (const statement of statements) {
    const forms = ["secret", '"secret"', '"a"";secret"', 'U&"secret"'];
    const shown = forms.map((value) => text(`begin; ${statement.replaceAll("@", value)}; select a`));
    t.notMatch(shown.join("\n"), /secret/, statement);
    t.match(shown[0], /; select a$/, "the next statement is shown");
    t.equal(of(statement.replaceAll("@", "one")), of(statement.replaceAll("@", "two")));
  }
  t.equal(text('alter role r set app.key to "secret"'), "alter role r set app.key to ?");
  t.equal(text("update t set a = true where b = FALSE"), "update t set a = ? where b = ?");
  const shiftJis = Buffer.from("select $\x83\x7c$ secret $\x83\x7c$", "latin1");
  t.equal(withoutConstants(shiftJis, 0, shiftJis.length), "select ?");
  t.end();
});

t.test("names stay", (t) => {
  for (const sql of [
    "alter table t alter a set not null, add check (a = b and (c = d))",
    "create table users (password text, version int, options jsonb)",
    "create policy p on t using (owner = current_user)",
    "create index i on t (a, lower(b)) where c is not true",
    "copy t (a, b) from stdin",
    "explain (select a from t where (b = c))",
    "explain update t set a = b",
    "vacuum (analyze) t (a, b)",
  ]) {
    t.equal(text(sql), sql);
  }
  t.end();
});
