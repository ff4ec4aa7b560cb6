// needs: postgres
/** PostgreSQL's log gets no password (extension/src/clients/log_passwords.c). */
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import t from "tap";

const cluster = await makeCluster({
  nodes: 1,
  settings: ["log_statement = all", "log_min_duration_statement = 0"],
});
t.teardown(() => cluster.dispose());
const server = cluster.node("n1");
await server.start();
await cluster.lead("n1", 2, "1(n1)");
await server.sql(`create extension dblink; create role ada; create role "o'brien"`);
await server.sql("create server far foreign data wrapper dblink_fdw");
const client = await server.connect();

/** Returns what the statement has added to the log. */
async function logOf(text: string, values?: unknown[]): Promise<string> {
  const before = (await server.log()).length;
  await client.query(text, values).catch(() => undefined);
  return (await server.log()).slice(before);
}

const nowhere = "host=/nonexistent";
const cases: readonly (readonly [text: string, kept: string, values?: unknown[]])[] = [
  ["ALTER ROLE nobody PASSWORD 'sesame'", "STATEMENT:  ALTER ROLE nobody PASSWORD '***'"],
  ["alter user ada encrypted password'it''s sesame' login", "encrypted password'***' login"],
  [String.raw`alter role ada password E'\' sesame' login`, "password E'***' login"],
  ["alter role ada password $x$ $$ sesame$x$ login", "password '***' login"],
  ["alter role ada password U&'sesame'", "password U&'***'"],
  ["alter role ada password /* don't */ 'open'\n'sesame'", "/* don't */ '***'"],
  [`alter role "o'brien" password 'sesame' -- it's new`, `"o'brien" password '***'`],
  ["select 1 -- alter role ada password 'sesame'", "select 1 -- alter role ada ***"],
  ["alter role ada password 'sesame", "unterminated quoted string at or near ***"],
  ["alter role ada password sesame", "STATEMENT:  alter role ***"],
  ['alter role ada password "sesame"', "syntax error at or near *** at character 25"],
  ["create user bob identified by 'sesame'", "STATEMENT:  create user ***"],
  [
    "do $$ begin alter role nobody password 'sesame'; end $$",
    `SQL statement "alter role nobody password '***'"`,
  ],
  ["do $$ begin execute 'alter role nobody password ''sesame'''; end $$", "begin execute '***'; end $$"],
  ["do $$ begin execute format('alter role ada password %L 1', 'sesame'); end $$", "QUERY:  alter"],
  ["select format('alter role ada password %L', $1::text)", "$1 = '***'", ["sesame"]],
  ["create user mapping for nobody server far options (password 'sesame')", "(password '***')"],
  ["alter user mapping for ada server far options (set token 'sesame')", "(set token '***')"],
  [`create subscription s connection '${nowhere} password=sesame' publication p`, "'***' publication p"],
  [`create subscription s connection '${nowhere} password=open sesame' publication p`, "connection string"],
  ["create subscription s connection 'postgresql://ada:sesame@[' publication p", "connection string"],
  [`select dblink_connect('${nowhere} password=open sesame')`, "dblink_connect('***')"],
  ["select dblink_connect($1)", "postgresql://ada:***@[", ["postgresql://ada:sesame@["]],
  [`do $$ begin raise log 'to ${nowhere} password=%', 'sesame'; end $$`, `to ${nowhere} password=***`],
  ["do $$ begin raise 'it can''t be'; alter role ada password 'sesame'; end $$", "ERROR:  it can't be"],
];

await t.test("a statement is logged without its password", async (t) => {
  for (const [text, kept, values] of cases) {
    const log = await logOf(text, values);
    t.notMatch(log, "sesame", text);
    t.match(log, kept);
  }
});

await t.test("other entries keep their constants", async (t) => {
  t.match(await logOf("alter role ada set work_mem = '9MB'"), "work_mem = '9MB'");
  t.match(await logOf("select password from users where name = 'ada'"), "name = 'ada'");
});

await t.test("a mention of a password hides no other statement from an audit", async (t) => {
  t.match(await logOf("select 'password '; drop table if exists a; select ''"), "drop table if exists a");
  t.match(await logOf("/* password ' */ drop table if exists b /* ' */"), "drop table if exists b");
});

await t.test("the client gets the whole error, and the log gets it once", async (t) => {
  const text = "alter role ada password 'open' 'sesame'";
  await t.rejects(client.query(text), { message: `syntax error at or near "'sesame'"` });
  t.equal((await logOf(text)).match(/ERROR:/g)?.length, 1);
});

await t.test("a terse log still says that a function was running", async (t) => {
  await client.query("set log_error_verbosity = terse");
  const log = await logOf("do $$ begin execute 'alter role ada password ''sesame'' x y'; end $$");
  t.notMatch(log, "sesame");
  t.match(log, "CONTEXT:  a function was running");
});
