/** What a support bundle keeps. Each input has a canary where a secret or a row's value can be. */
import t from "tap";
import { shareablePostgresLog } from "../src/support/postgres-messages.ts";
import {
  ownWords,
  shareable,
  shareableMetrics,
  shareableRecord,
  shareableSetting,
} from "../src/support/shareable.ts";

const canary = /canary|4111/i;
const logOf = (who: string, texts: readonly string[]): string =>
  shareablePostgresLog(
    texts.map((text) => (text.startsWith("\t") ? text : `2026-01-02 03:04:05.678 UTC [12] ${who}${text}`)),
  )
    .filter(Boolean)
    .join("\n");
const ofClient = (...texts: string[]): string => logOf("app@app ", texts);
/** The hint shows that the log isn't terse, so the message is known to be the server's. */
const postgres = (...texts: string[]): string => ofClient(...texts, "HINT:  canary");

t.test("PostgreSQL's log keeps only known messages", async (t) => {
  for (const text of [
    "ERROR:  no credit for canary",
    "WARNING:  4111",
    'ERROR:  invalid input syntax for type integer: "canary"',
    'ERROR:  syntax error at or near "canary"',
    "DETAIL:  Key (email)=(canary@example.com) already exists.",
    "DETAIL:  Parameters: $1 = 'canary'",
    "STATEMENT:  alter role app password 'canary'",
    "STATEMENT:  select 'LOG:  checkpoint starting: canary'",
    "CONTEXT:  COPY t, line 1: 4111",
    "LOG:  duration: 12.5 ms  statement: select 4111",
    'LOG:  parameter "app.key" changed to "canary"',
    "LOG:  process 3 still waiting for ExclusiveLock on advisory lock [5,0,4111,1] after 1000.1 ms",
    'FATAL:  password authentication failed for user "canary"',
    "canary from an archive command",
  ]) {
    t.notMatch(postgres("LOG:  shutting down", text), canary, text);
  }
  t.equal(postgres("\tLOG:  checkpoint starting: canary"), "", "a statement's second line");
  t.equal(postgres("ERROR:  no credit for canary"), "[12] ERROR:  (withheld)");
  t.equal(postgres("LOG:  duration: 12.5 ms  statement: select 1"), "[12] LOG:  duration: 12.5 ms…");
  for (const text of [
    "LOG:  checkpoint complete: wrote 3 buffers (0.0%), write=0.1 s; lsn=0/1A",
    'LOG:  follows "n1" in term 4',
    "LOG:  begins term 2 under rule n1@vSn4",
    'ERROR:  duplicate key value violates unique constraint "people_pkey"',
  ]) {
    t.equal(postgres(text), `[12] ${text}`);
    t.equal(logOf("", [text]), `[12] ${text}`, "of a process without a client");
  }
  const waits = "LOG:  process 3 still waiting for ShareLock on relation 9 of database 5 after 1000.1 ms";
  t.equal(postgres(`${waits} at character 8`), `[12] ${waits}`);
  const holder = "DETAIL:  Process holding the lock: 7. Wait queue: 8, 9.";
  t.equal(
    ofClient(waits, holder, 'CONTEXT:  while updating tuple (0,1) in relation "t"'),
    `[12] ${waits}\n[12] ${holder}`,
  );
});

t.test("a function that imitates a known message gets no value into a bundle", async (t) => {
  const raised = "CONTEXT:  PL/pgSQL function f() line 1 at RAISE";
  const detail = "DETAIL:  Process holding the lock: canary";
  for (const text of [
    "LOG:  checkpoint starting: canary",
    "WARNING:  redo starts at 4111",
    'ERROR:  duplicate key value violates unique constraint "canary"',
  ]) {
    for (const rest of [
      [raised],
      [detail, "\tcanary", raised, '\tSQL statement "select f()"', "STATEMENT:  select g()"],
      [detail, 'CONTEXT:  PL/Python function "f"'],
      [
        detail,
        "CONTEXT:  while executing query on dblink connection",
        "\tPL/pgSQL function f() line 1 at PERFORM",
      ],
      ["CONTEXT:  a function was running"],
    ]) {
      t.notMatch([ofClient(text, ...rest), logOf("", [text, ...rest])].join(), canary, rest.join());
    }
    t.notMatch(ofClient(text, "STATEMENT:  select f()", "LOG:  shutting down", "HINT:  x"), canary, "terse");
    t.notMatch(
      ownWords(`the copy failed: ${text.replace(/^\w+: +/, "")}`),
      canary,
      "quoted in a log of ours",
    );
  }
  t.equal(ofClient("ERROR:  deadlock detected", raised), "[12] ERROR:  (withheld)");
  t.equal(ofClient("LOG:  duration: 4111 ms"), "[12] LOG:  duration: … ms…");
  for (const text of ["EMAIL: canary, sent", "canary EXPIRED 4111", "connect EPIPE 4111"]) {
    t.notMatch(ownWords(`the copy failed: ${text}`), canary, text);
  }
});

t.test("our logs keep listed fields, and our own words", async (t) => {
  const line = (fields: object) => shareableRecord(JSON.stringify({ component: "materializer", ...fields }));
  const stack = "error: canary\n    at run (file:///home/canary/src/runner.ts:12:3)";
  const kept = line({
    msg: "the copy failed: no credit for canary",
    term: 3,
    node: "n1",
    key: 4111,
    problem: "canary",
    later: { query: "select 'canary'", values: ["canary"] },
    err: { type: "error", code: "23505", message: "canary", detail: "canary", stack },
  });
  t.notMatch(JSON.stringify(kept), canary);
  t.has(kept, {
    msg: "the copy failed …",
    term: 3,
    node: "n1",
    err: { code: "23505", places: ["runner.ts:12"] },
  });
  t.equal(shareableRecord("canary"), undefined);
  t.equal(line({ component: "postgres", msg: "canary" }), undefined);
  const reason = "changing the leader: n1 doesn't answer";
  t.has(line({ component: "orchestrator", msg: reason }), { msg: reason });
});

t.test("a sentence keeps what explains a failure", async (t) => {
  for (const text of [
    'WRITERS STUCK on n1: since 03:04:05, held up by process 7 (role "app", idle in transaction)',
    'NO BACKUPS: add them with "quorate backup set".',
    "the copy failed: connect ECONNREFUSED 10.0.0.1:5432",
    "the copy failed: deadlock detected",
  ]) {
    t.equal(ownWords(text), text);
  }
  for (const text of [
    "can't reach postgres://app:canary@db/app",
    "no account for canary@example.com",
    "password=canary",
  ]) {
    t.notMatch([ownWords(text), ownWords(text, true)].join(), canary);
  }
  const sidecar = (fields: object) => shareableRecord(JSON.stringify({ component: "sidecar", ...fields }));
  const step = { term: 2, ports: { grpc: 5433 }, before: "fenced", msg: "recruit n1: it has promised" };
  t.has(sidecar(step), step);
  t.has(sidecar({ err: { message: "ENOSPC: no space left on device, open '/canary'" } }), {
    err: { message: "ENOSPC: no space left on device" },
  });
  const failed = { msg: "the job failed: canary", problem: "canary", err: { message: "canary" } };
  t.notMatch(JSON.stringify(sidecar(failed)), canary);
});

t.test("results, settings and metrics", async (t) => {
  const result = {
    role: "leader",
    lagBytes: 3,
    key: "canary",
    command: "x canary",
    warnings: ['JOB FAILED: "canary"'],
  };
  t.same(shareable(result), {
    ...result,
    key: "(withheld)",
    command: "(withheld)",
    warnings: ["JOB FAILED: …"],
  });
  t.same(
    Object.entries({
      work_mem: "16MB",
      wal_level: "logical",
      "app.pin": "4111",
      archive_command: "canary",
    }).map(([name, value]) => shareableSetting(name, value)),
    ["16MB", "logical", "(withheld)", "(withheld)"],
  );
  t.equal(shareableMetrics('m{node="n1",tenant="can\\"ary"} 1'), 'm{node="n1",tenant="withheld 1"} 1');
});
