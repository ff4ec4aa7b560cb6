// needs: postgres
/** One realistic server goes through its whole life: adopt, fail over, switch over, dump, restore and leave. */
import { writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import path from "node:path";
import { codeOf, makePostgresTempDirectory, messageOf, runAsPostgres } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { makeView } from "@quorate/config/bundles/view.ts";
import { makeBundle } from "@quorate/config/programs/bundles/make.ts";
import { storeBundles } from "@quorate/control/adopt/trial.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import { NewMachines, OldServer, valuesOf } from "@quorate/lab/machines/adoption.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import { StockServer } from "@quorate/lab/servers/stock-server.ts";
import t, { type Test } from "tap";
import { ensurePostgres } from "../scripts/build-postgres.ts";

/** Returns the programs of a stock installation that has pg_cron. */
async function stockWithCron(): Promise<string> {
  const root = await makePostgresTempDirectory("quorate-stock-");
  t.teardown(() => rm(root, { recursive: true, force: true }));
  const { prefix } = await ensurePostgres();
  const { file, sha256 } = await makeBundle("pg_cron", { prefix });
  const trees = await storeBundles(root, [{ name: "pg_cron", sha256, file }]);
  return makeView(path.join(root, "view"), await stockBin("patched"), trees);
}

const bin = await stockWithCron();
const withCron = ["shared_preload_libraries = pg_cron", "fsync = off"];
const commandLine = {
  default_transaction_isolation: "repeatable read",
  search_path: "shop,public",
  lock_timeout: "47s",
  "custom.api_key": "sesame",
};
const tablesSql = `create type shop.address as (street text, zip int);
  create table shop.orders (id serial primary key, step text, ship_to shop.address, stops shop.address[]);
  create table shop.append_log (id int);
  create table shop.ticks (at timestamptz);
  create table shop.salaries (amount int)`;

const old = await OldServer.start(t, bin, {
  settings: ["shared_preload_libraries = pg_cron", "wal_level = logical", "max_slot_wal_keep_size = -1"],
  hba: ["host all outsider all reject", "host archive shop all reject"],
});
const subscriber = await OldServer.start(t, bin, {
  settings: [...withCron, "cron.launch_active_jobs = off", "wal_retrieve_retry_interval = 500ms"],
});
const on = await NewMachines.make(t);

/** Where the application and the consumers of the slots find the server at present. */
let port = old.port;
const urlAt = (at: number, user: string, database = "postgres"): string =>
  `postgresql://${user}:${user === "admin" ? "secret" : user}@127.0.0.1:${at}/${database}`;
const sql = (text: string, user = "shop", at = port): Promise<unknown[]> => valuesOf(urlAt(at, user), text);

const load = new AppendClient(() => [urlAt(port, "shop")], { pauseMs: 100, connectAgainMs: 500 });
t.teardown(() => load.stop());

function untilWritten(): Promise<unknown> {
  const before = load.acks.length;
  return on.until("the application to write", async () => load.acks.length > before + 1);
}

/** The rows of the load that the slot "audit" has sent. Its consumer polls, and confirms only what it has got. */
const audited: number[] = [];
/** How many it had sent at the end of each step. */
const auditedBy: number[] = [];
async function readAudit(): Promise<void> {
  const at = port;
  const [lsn] = await sql("select pg_current_wal_flush_lsn()::text", "feed", at);
  const changes = await sql(
    `select data from pg_logical_slot_peek_changes('audit', '${lsn}', null)`,
    "feed",
    at,
  );
  for (const [, id] of changes.join().matchAll(/append_log: INSERT: id\[integer\]:(\d+)/g)) {
    audited.push(Number(id));
  }
  await sql(`select pg_replication_slot_advance('audit', '${lsn}')`, "feed", at);
}
const auditor = new Ticker(1_000, () => readAudit().catch(() => undefined));
t.teardown(() => auditor.stop());

const feedAt = (at: number): string => `connection '${urlAt(at, "feed")}'`;

/** The application writes before the subscriber is told, so that the slot has to keep those rows. */
async function moveTo(next: number): Promise<void> {
  await load.stop();
  port = next;
  load.start();
  await untilWritten();
  await subscriber.sql(`alter subscription feed ${feedAt(next)}`);
}

const eventually = (t: Test, what: string, holds: () => Promise<unknown>) =>
  t.resolves(on.until(what, holds), what);

const rowsSql = `select (select json_agg(o order by id)::text from shop.orders o),
  (select json_agg(id order by id)::text from shop.append_log), (select sum(amount)::int from shop.salaries)`;
const ticksSql = "select count(*)::int from shop.ticks";
const steps: string[] = [];

async function checkRows(t: Test, at: number): Promise<void> {
  const orders = "select concat_ws(' ', step, (ship_to).street, stops[1].zip) from shop.orders order by id";
  t.same(
    await sql(orders, "shop", at),
    steps.map((name) => `${name} Hauptstraße 7`),
    "the composite values of every step",
  );
  const lost = `select unnest('{${load.acks.map(({ id }) => id)}}'::int[]) except table shop.append_log`;
  t.same(await sql(lost, "shop", at), [], `${load.acks.length} acknowledged rows`);
  t.same(await sql("table shop.salaries", "shop", at), [100], "the table in a tablespace");
  t.same(await sql("select count(*)::int from shop.orders", "report", at), [steps.length], "a granted right");
  t.equal(await sql("table shop.salaries", "report", at).catch(codeOf), "42501", "a right that it lacks");
  t.same(await sql("show work_mem", "report", at), ["9MB"], "a role's setting");
}

async function checkSettingsAndRules(t: Test, at: number): Promise<void> {
  const settings = { ...commandLine, max_slot_wal_keep_size: "-1" };
  const shown = Object.keys(settings).map((name) => `current_setting('${name}', true)`);
  t.same(await sql(`select ${shown}`, "shop", at), Object.values(settings), "the settings");
  const logIn = (user: string, database: string) =>
    valuesOf(urlAt(at, user, database), "select 'admitted'").then(String, messageOf);
  t.match(await logIn("outsider", "postgres"), /reject/, "a rule for a role");
  t.match(await logIn("shop", "archive"), /reject/, "a rule for a database");
  t.equal(await logIn("report", "archive"), "admitted");
}

async function checkJob(t: Test, at: number): Promise<void> {
  const [before] = await sql(ticksSql, "shop", at);
  await eventually(t, "the job runs", async () => Number(await sql(ticksSql, "shop", at)) > Number(before));
}

/** Writes a row for the step, checks everything, and leaves the load running. */
async function check(t: Test, name: string): Promise<void> {
  await untilWritten();
  await load.stop();
  await sql(`insert into orders (step, ship_to, stops) values ('${name}', '(Hauptstraße,1)', '{"(a,7)"}')`);
  steps.push(name);
  await checkRows(t, port);
  await checkSettingsAndRules(t, port);
  await checkJob(t, port);
  const [rows, [ticks]] = [String(await sql(rowsSql)), await sql(ticksSql)];
  await eventually(
    t,
    "the subscriber has the same rows",
    async () =>
      String(await subscriber.sql(rowsSql)) === rows &&
      Number(await subscriber.sql(ticksSql)) >= Number(ticks),
  );
  await eventually(t, "the other slot has sent every row", async () =>
    load.acks.every(({ id }) => audited.includes(id)),
  );
  // A change of the server may repeat the last rows, but none from before the previous step.
  const long = new Set(audited.slice(0, auditedBy.at(-2) ?? auditedBy[0] ?? 0));
  const repeated = audited.slice(auditedBy.at(-1)).filter((id) => long.has(id));
  t.same(repeated, [], "and no old row again");
  auditedBy.push(audited.length);
  load.start();
}

/** A planned change refuses to empty the unlogged table. */
async function checkConsent(t: Test, machine: number, words: string[]): Promise<void> {
  await sql("insert into cache values (1)");
  t.match(
    await on.run(machine, words),
    { code: 1, output: /unlogged.*cache.*--accept-loss/s },
    "it asks first",
  );
  t.same(await sql("table cache"), [1], "and has kept the unlogged row");
}

/** Each step builds on the ones before it. */
const step = (title: string, body: (t: Test) => Promise<void>) => t.test(title, { skip: !t.passing() }, body);

await step("the stock server", async (t) => {
  await old.stop();
  const layOut = `mkdir ../space ../tls && mv pg_wal ../wal && ln -s ${old.root}/wal pg_wal &&
    touch site.conf ../tls/root.crt && ln -s site.conf postgresql.conf && ln -s ${old.root}/tls/root.crt root.crt`;
  await runAsPostgres("sh", ["-c", layOut], { cwd: old.data });
  const given = Object.entries({ config_file: old.config, "cron.host": old.root, ...commandLine });
  const options = given.map(([name, value]) => `-c '${name}=${value}'`).join(" ");
  await old.program("pg_ctl", "start", "-D", old.data, "-l", path.join(old.root, "log"), "-o", options);
  for (const statement of [
    `create tablespace space location '${old.root}/space'`,
    "create database archive",
    ["shop", "report", "outsider", "feed"]
      .map((role) => `create role ${role} login password '${role}'`)
      .join(";"),
    `alter role feed replication; grant pg_read_all_data to feed; alter role report set work_mem = '9MB';
     create extension pg_cron; grant usage on schema cron to shop; grant create on tablespace space to shop;
     create publication everything for all tables; create schema shop authorization shop`,
    "select pg_create_logical_replication_slot('audit', 'test_decoding')",
    "select pg_create_physical_replication_slot('former_standby', true)",
  ]) {
    await old.sql(statement);
  }
  await sql(`${tablesSql}; alter table salaries set tablespace space; insert into salaries values (100);
    create unlogged table cache (n int); grant usage on schema shop to report; grant select on orders to report;
    select cron.schedule('tick', '1 seconds', 'insert into shop.ticks select now()')`);
  await subscriber.sql(`create extension pg_cron; create schema shop; ${tablesSql}`);
  await subscriber.sql(`create subscription feed ${feedAt(port)} publication everything`);
  load.start();
  auditor.start();
  await check(t, "stock");
});

await step("adopt", async (t) => {
  const init = [
    "node",
    "init",
    "--adopt",
    old.url(),
    "--backup",
    path.join(on.root, "backups"),
    ...on.place(1),
  ];
  await checkConsent(t, 1, init);
  await Promise.all([2, 3].map((machine) => on.done(machine, ["node", "follow", old.url()])));
  const first = on.start(1, [...init, "--accept-loss"]);
  await on.join(first);
  await first.says(/the pause is over/);
  t.notMatch(first.output, /don't come along/);
  await moveTo(on.port(2));
  const refusal = (url: string) => valuesOf(url, "select 'admitted'").then(String, messageOf);
  t.match(await refusal(urlAt(old.port, "shop")), /too many connections/, "the old server is closed");
  t.match(await refusal(urlAt(old.port, "report", "archive")), /not currently accepting/);
  t.match(await refusal(`${urlAt(old.port, "feed")}?replication=database`), /not currently accepting/);
  await old.stop();
  await on.untilWhole();
  t.same(await sql("table cache"), []);
  await check(t, "adopt");
});

async function untilSlotsAreCopied(): Promise<void> {
  const usable =
    "select slot_name from pg_replication_slots where plugin is not null and not temporary order by 1";
  for (const machine of [1, 2, 3]) {
    await on.until(
      `the slots on n${machine}`,
      async () => String(await on.sql(machine, usable)) === "audit,feed",
    );
  }
}

const leader = async (): Promise<number> =>
  Number(String(await sql("show quorate.node_id", "admin")).slice(1));

await step("fail over", async (t) => {
  await untilSlotsAreCopied();
  t.equal(await leader(), 1);
  await on.powerOff(1);
  await check(t, "fail over");
  on.start(1, ["node", "run"]);
  await on.untilWhole();
});

await step("switch over", async (t) => {
  await untilSlotsAreCopied();
  await checkConsent(t, 2, ["switchover", "--to", "n1"]);
  await sql("truncate cache");
  await on.done(2, ["switchover", "--to", "n1"]);
  t.equal(await leader(), 1);
  // This changes the cluster's record, which is in the published database.
  await on.done(2, ["cluster", "set", "log_temp_files=1GB"]);
  await check(t, "switch over");
});

await step("dump", async (t) => {
  const other = await OldServer.start(t, bin, {
    settings: [...withCron, "cron.use_background_workers = on"],
  });
  const [roles, dump] = [path.join(other.root, "roles.sql"), path.join(other.root, "dump")];
  await load.stop();
  await other.program("pg_dumpall", "--roles-only", "-f", roles, "-d", urlAt(port, "admin"));
  const withoutOurs = ["--exclude-extension=quorate*", "--exclude-schema=quorate*"];
  await other.program("pg_dump", "-Fc", "-f", dump, ...withoutOurs, urlAt(port, "admin"));
  await other.program("psql", "-X", "-f", roles, other.url());
  await other.program("pg_restore", "--exit-on-error", "--no-tablespaces", "-d", other.url(), dump);
  await checkRows(t, other.port);
  await checkJob(t, other.port);
  load.start();
  await check(t, "dump");
});

await step("restore", async (t) => {
  await load.stop();
  await on.until("the first backup", async () => /^backup: full/m.test((await on.run(2, ["status"])).output));
  await on.done(2, ["backup", "now"]);
  const secret = path.join(on.root, "backup.json");
  writeFileSync(secret, await on.done(2, ["secret", "backup"]));
  const own = ["--backup", path.join(on.root, "more-backups"), ...on.place(4)];
  await on.start(4, ["node", "init", "--single", "--from-backup", secret, ...own]).says(/the cluster is up/);
  const copy = on.port(4);
  await on.until("the copy's gateway", () => sql("select 1", "shop", copy));
  await checkRows(t, copy);
  await checkSettingsAndRules(t, copy);
  t.same(
    await sql("show cron.launch_active_jobs", "admin", copy),
    ["off"],
    "the copy's job waits for its operator",
  );
  await on.done(4, ["cluster", "set", "--unset", "cron.launch_active_jobs"]);
  await checkJob(t, copy);
  await sql("insert into salaries values (1)", "shop", copy);
  await on.powerOff(4);
  load.start();
  // The subscriber belongs to the original, and gets nothing of the copy.
  await check(t, "restore");
});

await step("leave", async (t) => {
  const stock = await StockServer.prepare(t, bin);
  const lines = path.join(on.root, "hba.conf");
  writeFileSync(lines, "host replication feed 127.0.0.1/32 scram-sha-256\n");
  await on.done(2, ["login", "rules", "--hba", lines]);
  const nodes = [1, 2, 3].map((machine) => `127.0.0.1:${on.port(machine) + 2}`);
  const [space] = await sql("select pg_tablespace_location(oid) from pg_tablespace where spcname = 'space'");
  await stock.run(
    "pg_basebackup",
    ...["-D", stock.data, "--write-recovery-conf", "--checkpoint=fast", "-T", `${space}=${stock.dir}/space`],
    ...["-d", `postgresql://feed:feed@${nodes}/?target_session_attrs=primary`],
  );
  const leave = ["leave", stock.data, "--bin-dir", bin];
  await on.done(2, [...leave, "--standby"]);
  await stock.start();
  await checkConsent(t, 2, leave);
  await sql("truncate cache");
  t.comment(await on.done(2, leave));
  await moveTo(stock.port);
  await check(t, "leave");
  await load.stop();
});
