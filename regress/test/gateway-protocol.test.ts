// needs: postgres
/** The shard's side of gateway/shard-protocol.md: a real server sends what the gateway's test reads. */
import { readFileSync } from "node:fs";
import { poll } from "@quorate/common";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import type pg from "pg";
import { test } from "tap";
import { keyOn, Session, startShards } from "../lib/shards.ts";

type Fields = Record<string, string | undefined>;
type Vectors = Record<string, { fields: Fields }>;

const read = (file: string): string =>
  readFileSync(new URL(`../../extension/${file}`, import.meta.url), "utf8");
const vectors: { notices: Vectors; indexProgress: Fields; errors: Vectors } = JSON.parse(
  read("test/gateway-protocol.json"),
);

test("the server's constants are those of the vectors", async (t) => {
  const constants = [...read("src/gateway_protocol.h").matchAll(/^#define [A-Z_]+\s+"(.*)"$/gm)];
  const all = [...Object.values(vectors.notices), ...Object.values(vectors.errors)].map(
    ({ fields }) => fields,
  );
  const values = [...all, vectors.indexProgress].flatMap(({ R, d, D }) =>
    [R, d, D].flatMap((each) => each ?? []),
  );
  t.same(
    constants.map(([, value]) => value).sort(),
    [...new Set(values)].filter((value) => value !== "exec_stmt_raise").sort(),
  );
});

const asGateway = `-c quorate.report_settings=on -c quorate_sharding.gateway=${sqlVersion} -c quorate.calls=off`;

test("a shard sends the vectors", async (t) => {
  const { server, s2, everywhere } = await startShards(t);
  await everywhere(`create table t (id int primary key); select quorate.shard_table('t', 'id');
    create function total() returns bigint language plpgsql as 'begin return (select count(*) from t); end';
    create function empty() returns void language plpgsql as 'begin delete from t; end';
    create table parents (k int not null, id int primary key); select quorate.shard_table('parents', 'k');
    create table children (k int not null, parent int references parents deferrable initially deferred);
    create function tell() returns trigger language plpgsql as 'begin notify news; return null; end';
    create table told (k int not null); select quorate.shard_table('told', 'k');
    create trigger tell after insert on told for each row execute function tell();
    create schema away; select quorate.place_schema('away', 's2'); create table away.journal (k int);
    create function note() returns trigger language plpgsql as 'begin insert into away.journal values (new.k); return null; end';
    create table noted (k int not null); select quorate.shard_table('noted', 'k');
    create trigger note after insert on noted for each row execute function note();
    create sequence ids;
    create table stamped (at timestamptz); select quorate.reference_table('stamped');
    create function stamp() returns trigger language plpgsql as 'begin new.at = clock_timestamp(); return new; end';
    create trigger stamp before insert on stamped for each row execute function stamp()`);
  const map = await s2.value("select quorate.map_version()");

  /** Runs the text as a gateway would. `interrupt` is called once the backend waits for this event. */
  const send = async (
    text: string,
    interrupt?: { event: string; by: "cancel" | "terminate" },
    options = asGateway,
    shard = "s2",
  ) => {
    const session = new Session(await server.connect(options, shard));
    const pid = await session.value("select pg_backend_pid()");
    await session.run(`set quorate.map = '${map}'; set quorate.nested = refuse`);
    const notices: Fields[] = [];
    session.client.on("notice", ({ code, routine, message }) =>
      notices.push({ C: code, R: routine, M: message }),
    );
    const ended = session.run(text).then(
      () => undefined,
      ({ code, dataType, detail }: pg.DatabaseError): Fields => ({ C: code, d: dataType, D: detail }),
    );
    if (interrupt !== undefined) {
      const sql = `select wait_event from pg_stat_activity where pid = ${pid}`;
      let hasEnded = false;
      void ended.then(() => {
        hasEnded = true;
      });
      const waits = async () => hasEnded || (await server.value(sql))?.startsWith(interrupt.event);
      await poll(waits, { what: `${text} to wait`, timeoutMs: 60_000 });
      await server.sql(`select pg_${interrupt.by}_backend(${pid})`);
    }
    const error = await ended;
    await session.client.end();
    return { notices, error };
  };

  const block = (body: string): string => `do $$ begin ${body}; end $$`;
  const open = "begin isolation level repeatable read; set local quorate.stamp = 'open 1'";
  const orphan = `insert into children values (${keyOn.s2}, 1)`;
  const withoutProbes = asGateway.replace(`gateway=${sqlVersion}`, "gateway=");
  const withCalls = asGateway.replace("calls=off", "calls=on");
  const asks = { event: "Quorate", by: "cancel" } as const;
  // Numbers differ from run to run, so `varies` says what the message looks like.
  const notices: Record<
    string,
    { text: string; varies?: RegExp; waits?: true; overtaken?: true; options?: string; shard?: string }
  > = {
    clock: {
      text: `begin; insert into t values (${keyOn.s2}); set local quorate.stamp = 'decide 5'; commit`,
      varies: /^clock \d+$/,
    },
    late: { text: open, varies: /^late \d+$/ },
    wrote: { text: `delete from t where id = ${keyOn.s2}`, varies: /^wrote \d+ \d+ \d+$/ },
    lacks: {
      text: `begin isolation level repeatable read; select pg_advisory_xact_lock(62); set local quorate.stamp = 'keep ${2 ** 50}'`,
      varies: /^lacks \d+ \d+ \d+$/,
      overtaken: true,
    },
    begun: {
      text: "begin isolation level repeatable read; set local lock_timeout = '2s'; select 1",
      varies: /^begun 1 2000 0 \d{10}\.\d{6} on s2: \d+$/,
    },
    changed: {
      text: "select quorate.is_unchanged('0 s1', false)",
      varies: /^probe changed \d+:\S+ \S+ \S+ 3020353030207331 $/,
      waits: true,
    },
    sharing: { text: "begin isolation level repeatable read, read only" },
    sharingLate: { text: "begin isolation level serializable" },
    report: { text: `begin; ${block("set constraints all deferred")}` },
    position: {
      text: `begin; set local quorate_sharding.counts_rows = on; insert into told values (${keyOn.s2})`,
    },
    held: {
      text: `begin; set local quorate_sharding.counts_rows = on; insert into noted values (${keyOn.s2})`,
    },
    arrived: {
      text: "begin; set local quorate.stamp = 'relay R3:app;.2:s11:01:04:0/100:'",
      varies: /^arrived s1 0\/10 [\dA-F]+\/[\dA-F]+$/,
    },
    loose: { text: `begin; set local quorate.branch = 'a'; ${orphan}` },
    // Without probes, the shard must assume that another one has the parent.
    apart: { text: `begin; ${orphan}`, options: withoutProbes },
    moves: {
      text: `begin; insert into t values (${keyOn.s2}) on conflict do nothing; set local quorate.everywhere = on;
        select quorate.reference_table('t')`,
    },
    settings: { text: `begin; ${block("set local work_mem = '5MB'")}` },
    query: { text: "select total()", varies: /^\S+ kept \d+ [\da-f]+( \d+ \S*)*$/, waits: true },
    call: {
      text: "begin; set local quorate.branch = 'a'; select empty()",
      varies: /^call \d+ \d+ [\da-f]+ [\da-f]+$/,
      waits: true,
      options: withCalls,
    },
    drew: { text: "select nextval('ids')", options: withCalls, shard: "s1" },
    last: {
      text: "select currval('ids')",
      varies: /^probe last \d+:\S+ \S+ \S+ 7075626c69632e696473 $/,
      waits: true,
      options: withCalls,
    },
    time: {
      text: "begin; set local quorate.everywhere = on; insert into stamped default values",
      varies: /^probe time \d+:\S+ \S+ \S+ (3\d)+ $/,
      waits: true,
      options: withCalls,
    },
    locks: {
      text: "set standard_conforming_strings = off; select pg_advisory_unlock_all()",
      varies: /^probe locks \d+:\S+ \S+ \S+ 616e79 $/,
      waits: true,
      options: withCalls,
    },
    probe: {
      text: "begin; select pg_current_xact_id()",
      varies: /^probe id \d+:\S+ \S+ \S+ [\da-f]* $/,
      waits: true,
    },
    confirm: {
      text: `set quorate.ordered_commits = on; delete from t where id = ${keyOn.s2}; insert into t values (${keyOn.s2})`,
      varies: /^probe confirm \d+:\S+ \S+ \S+ 616c6c $/,
      waits: true,
    },
    statistics: {
      text: "select pg_blocking_pids(1510000001)",
      varies: /^probe statistics \d+:\S+ \S+ \S+ 62[\da-f]+00 \d+ [\da-f]+$/,
      waits: true,
      shard: "s1",
    },
    forged: { text: block("raise info 'clock 7' using errcode = 'QR014'") },
    ordinary: { text: block("raise notice 'committed'") },
  };
  t.same(Object.keys(notices), Object.keys(vectors.notices), "each notice has a case");
  /** A transaction commits after the text has taken its snapshot, while it waits for the advisory lock 62. */
  const sendOvertaken = async (text: string) => {
    const other = new Session(await server.connect("", "s1"));
    await other.run("begin; select pg_advisory_xact_lock(62), pg_current_xact_id()");
    const sent = send(text, undefined, asGateway, "s1");
    const waits = async () => (await server.value("select count(*) from pg_locks where not granted")) !== "0";
    await poll(waits, { what: `${text} to wait`, timeoutMs: 60_000 });
    await other.run("commit");
    await other.client.end();
    return sent;
  };
  for (const [name, { text, varies, waits, overtaken, options, shard }] of Object.entries(notices)) {
    const wanted = vectors.notices[name]?.fields ?? {};
    const { notices: got } = await (overtaken
      ? sendOvertaken(text)
      : send(text, waits && asks, options, shard));
    const found = got.find(({ M = "" }) => varies?.test(M) ?? M === wanted["M"]);
    t.strictSame({ ...found, M: wanted["M"] }, wanted, name, { got });
    t.ok(varies?.test(wanted["M"] ?? "") ?? true, `the vector ${name} has that form`);
  }

  const oldMap = "set quorate.map = '1.1'";
  const terminated = { event: "PgSleep", by: "terminate" } as const;
  const errors = [
    ["otherMap", `${oldMap}; table t`],
    ["otherMapAfterCommit", `${oldMap}; begin; commit; table t`],
    ["otherPins", `table t\n/* quorate: routed by policies ${"0".repeat(16)} */`],
    ["needsBlock", block("perform pg_notify('a', 'b')")],
    ["needsBlock", block("perform pg_notify('a', 'b'); exception when others then null")],
    // A refusal that a function has caught is raised again with all of its fields.
    [
      "otherMapAfterCommit",
      `${oldMap}; begin; commit; ${block("perform from t; exception when others then null")}`,
    ],
    ["terminated", "select pg_sleep(600)", terminated],
    ["terminatedAfterCommit", "begin; commit; select pg_sleep(600)", terminated],
  ] as const;
  for (const [name, text, interrupt] of errors) {
    const wanted = { d: undefined, D: undefined, ...vectors.errors[name]?.fields };
    t.strictSame((await send(text, interrupt)).error, wanted, `${name}: ${text}`);
  }
});
