// needs: postgres
/** An import whose old server is lost before the switch. */
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import tap, { test } from "tap";
import { longTest, rowsOf, startImports } from "./lib/imports.ts";
import { importerPassword } from "./lib/shop.ts";

const { old, importing } = await startImports(tap);

const schema = `create sequence invoice_no; create sequence label_no; create sequence down increment -1; create sequence unused;
  create table t (id int generated always as identity primary key, no bigint default nextval('invoice_no'),
    label text default 'L' || nextval('label_no'), below int default nextval('down'));
  insert into t select from generate_series(1, 100)`;
const next = async (side: pg.Client): Promise<string[]> =>
  (await side.query("insert into t default values returning t::text")).rows.map(({ t }) => t);
const until = (side: pg.Client, relation: string, row: string): Promise<unknown> =>
  poll(async () => (await rowsOf(side, relation))[0] === row, {
    what: `${relation} = ${row}`,
    timeoutMs: 60_000,
  });
const lastLabel = "(select last_value - (not is_called)::int from label_no)";
const setReachable = (name: string, is: boolean): Promise<string> =>
  old.sql(`alter database ${name} allow_connections ${is};
    select pg_terminate_backend(pid) from pg_stat_activity where usename = 'importer' and not ${is}`);

longTest(
  "sequences follow in both directions; a forced switch is an ordinary one while the old server answers",
  async (t) => {
    const { there, here, bench, order } = await importing(t, "alive", schema);
    await next(there);
    await until(here, lastLabel, "(101)");
    const switched = await bench.order("alive", "switch", { force: true, mostPauseMs: 60_000 });
    t.match(switched, { serving: "new", one_way: false, notes: { length: 0 } });
    t.same(await next(here), ["(102,102,L102,-102)"]);
    await until(there, lastLabel, "(102)");
    await order("reverse");
    t.same(await rowsOf(there, "nextval('unused')"), ["1"]);
  },
);

longTest(
  "nextval() on the closed old server is noticed, and its values aren't given out again",
  async (t) => {
    const more = `create sequence ring maxvalue 2 cycle; create sequence spent maxvalue 2; create sequence idle;
    select setval('ring', 2), nextval('idle')`;
    let isDeciding = false;
    const { there, here, bench, order } = await importing(t, "drawn", `${schema}; ${more}`, {
      // As after a switch from PostgreSQL 17, which can't read an unused sequence without calling it.
      beforeStep: async ({ kind }) => {
        if (kind === "settle" && isDeciding) {
          await here.query("select setval('idle', 1, false)");
        }
        isDeciding = kind === "decide";
      },
    });
    const drawBoth = async (label: number): Promise<void> => {
      await next(here);
      await until(there, lastLabel, `(${label})`);
    };
    await order("switch");
    await here.query("select nextval('ring'), nextval('spent') from generate_series(1, 2)");
    await drawBoth(101);
    t.equal((await order("compare"))["comparison"].obstacle, undefined, "control");
    t.same(await rowsOf(there, "(select is_called from idle)"), ["(f)"], "no failover can move it");

    await there.query(
      "select nextval('invoice_no'); select nextval('down'), nextval('unused') from generate_series(1, 5)",
    );
    await drawBoth(102);
    bench.restart();
    await drawBoth(103);
    await t.rejects(order("reverse"), /since the switch: public.down, public.invoice_no, public.unused\. /);
    const { notes } = await bench.order("drawn", "reverse", { uncompared: true, mostPauseMs: 60_000 });
    t.match(notes.join("\n"), /accepts that .* since the switch: public.down, /);
    t.same(await next(there), ["(104,104,L104,-107)"]);
    t.same(await rowsOf(there, "(select nextval('unused') a, nextval('ring'))"), ["(6,1)"]);

    await order("switch");
    await there.query("select nextval('label_no')");
    t.match((await bench.order("drawn", "complete"))["notes"], [
      /since the switch: public.label_no\. /,
      /closed/,
    ]);
    t.same(await rowsOf(there, "nextval('label_no')"), ["106"]);
  },
);

longTest("a reverse that fails at its last commit leaves no sequence looking drawn", async (t) => {
  const { there, here, order } = await importing(t, "undone", schema);
  await order("switch");
  await next(here);
  const [{ record }] = (
    await here.query("select oid::regclass::text as record from pg_class where relname = 'import'")
  ).rows;
  await here.query(`alter table ${record} add constraint stays check (serving->>'side' = 'new')`);
  await t.rejects(order("reverse"), /"stays"/);
  await here.query(`alter table ${record} drop constraint stays`);
  await order("reverse");
  t.same(await next(there), ["(102,102,L102,-102)"]);
});

longTest("an old server that refuses our login isn't lost", async (t) => {
  const { there, here, bench } = await importing(t, "refusing", schema);
  const force = () => bench.order("refusing", "switch", { force: true });
  for (const [change, why] of [
    ["password 'another'", /isn't lost.*password authentication failed/],
    [`password $$${importerPassword}$$ connection limit 0`, /isn't lost.*too many connections/],
  ] as const) {
    await old.sql(`alter role importer ${change}`);
    await t.rejects(force(), why);
  }
  await old.sql("alter role importer connection limit -1");
  await t.resolves(next(there));
  await t.rejects(next(here), { code: "QR020" });
});

longTest("an old server that falls silent becomes the workflow's problem", async (t) => {
  const { there, here, bench } = await importing(t, "silent", schema);
  const reader =
    "select pid from pg_stat_activity where datname = 'silent' and query ^@ 'select oid::text, name'";
  const pid = Number(
    await poll(() => old.sql(reader), { what: "the reader of sequences", timeoutMs: 60_000 }),
  );
  process.kill(pid, "SIGSTOP");
  try {
    await poll(async () => /silent doesn't answer/.test((await bench.show("silent"))["problem"]), {
      what: "the problem",
      timeoutMs: 60_000,
      intervalMs: 20,
    });
  } finally {
    process.kill(pid, "SIGCONT");
  }
  await next(there);
  await until(here, lastLabel, "(101)");
});

test("a forced switch serves without the old server, which is closed when it comes back", async (t) => {
  const { there, here, bench, own } = await importing(
    t,
    "dead",
    `${schema}; create materialized view m as table t`,
  );
  await until(here, lastLabel, "(100)");

  await there.query("insert into t select from generate_series(1, 5)");
  await until(here, "(select count(*) from t)", "(105)");
  await setReachable("dead", false);
  await bench.until("dead", "to miss the old server", ({ problem }) => /can't connect/.test(problem));
  // As if the last rows had come after the last values.
  await here.query("select setval('invoice_no', 100), setval('t_id_seq', 1, false), setval('label_no', 100)");
  await bench.client.query("select quorate.order_workflow('dead', 'compare')");
  await t.rejects(bench.order("dead", "switch"), /has been asked to compare/, "control");

  const [{ copied }] = (await here.query(`select copied from ${own}.ledger where position is not null`)).rows;
  const setCopied = (value: object) =>
    here.query(`update ${own}.ledger set copied = $1 where position is not null`, [value]);
  await setCopied({});
  await t.rejects(bench.order("dead", "switch", { force: true }), /is incomplete/);
  await setCopied(copied);

  await bench.client.query("call quorate.switch_workflow('dead', force => true)");
  t.same(await next(here), ["(106,106,L10101,-106)"]);
  t.match(await bench.until("dead", "to warn", ({ problem }) => /isn't closed/.test(problem)), {
    state: "switched",
    one_way: true,
    notes: [
      /was forced/,
      /is missing here/,
      /behind the integer/,
      /skip .*: public.label_no, public.unused/,
      /Refresh .*: public.m\./,
    ],
  });
  await t.rejects(bench.order("dead", "reverse"), /goes one way/);
  await t.rejects(bench.order("dead", "compare"), /goes one way/);

  t.equal(await next(there).then(() => "open", codeOf), "open", "control");
  await setReachable("dead", true);
  bench.restart();
  await bench.until("dead", "to close the old server", ({ problem }) => problem === null);
  await t.rejects(next(there), { code: "QR020" });
  t.equal(await old.sql("select count(*) from pg_replication_slots where database = 'dead'"), "0");
});

test("a forced completion doesn't call a server closed that no switch has closed", async (t) => {
  const { bench } = await importing(t, "unclosed", "create table t (k int primary key)");
  await setReachable("unclosed", false);
  await bench.order("unclosed", "switch", { force: true });
  const { notes } = await bench.order("unclosed", "complete", { force: true });
  t.match(String(notes), /wasn't reached, and may still take writes/);
  t.notMatch(String(notes), /To open it/);
});

longTest("the copy that a forced cancellation keeps gives out no number twice", async (t) => {
  const { here, bench } = await importing(t, "kept", schema);
  await setReachable("kept", false);
  await bench.order("kept", "cancel", { force: true });
  t.match(await next(here), [/^\(101,101,L1\d{4},-101\)$/]);
});

longTest("a one-way import doesn't call its sides equal after the switch", async (t) => {
  const { order } = await importing(t, "one_way", schema, { wish: { oneWay: true } });
  await order("switch");
  await t.rejects(order("compare"), /goes one way/);
});

longTest("an old server that reads, but never commits, counts as lost", async (t) => {
  const { here, bench } = await importing(t, "hanging", schema);
  await old.sql("alter system set synchronous_standby_names = 'gone'; select pg_reload_conf()");
  await poll(async () => (await old.sql("show synchronous_standby_names")) === "gone", {
    what: "the setting",
    timeoutMs: 60_000,
  });
  await bench.client.query("select quorate.order_workflow('hanging', 'switch')");
  t.match((await bench.order("hanging", "switch", { force: true }))["notes"], [/hasn't answered in 10 s/]);
  t.match(await next(here), [/^\(101,101,/]);
  await old.kill();
  await bench.order("hanging", "complete", { force: true });
});
