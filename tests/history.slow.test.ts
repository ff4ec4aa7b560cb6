// needs: postgres
/** A lock pile-up in `status`, and what `history` says about it afterwards, even when the leader of that time is gone. */
import { readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { poll } from "@quorate/common";
import { history } from "@quorate/control/insight/history.ts";
import type { History } from "@quorate/control/insight/history-types.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { metricsOf } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";

const timeoutMs = 120_000;
const cluster = await TestCluster.start(t, { settings: { allow_alter_system: "on" } });
const leader = await cluster.leader();
const [url = ""] = cluster.gatewayUrls;
const sql = (text: string) => withClient(url, (client) => client.query(text));
const directoryOf = (id: string): string => join(cluster.dir, "nodes", id, "state", "history");
const stored = (id: string): string =>
  readdirSync(directoryOf(id))
    .map((name) => readFileSync(join(directoryOf(id), name), "utf8"))
    .join("\n");
const textsOf = ({ marks }: History, wanted: string): string[] =>
  marks.filter(({ kind }) => kind === wanted).map(({ text }) => text);

function historyWith(what: string, has: (found: History) => unknown): Promise<History> {
  const look = async (): Promise<History | false> => {
    const found = await history(cluster.open, { since: "20m" });
    return Boolean(has(found)) && found;
  };
  return poll(look, { what, timeoutMs, intervalMs: 3_000 });
}

t.test("committed DDL is marked, without its constants", async (t) => {
  await sql(
    "create table orders (id int primary key, note varchar(20) default 'secret1' /* secret2 /* */ secret3 */)",
  );
  await sql("create temp table scratch (); drop table scratch");
  await sql("begin; create table undone (); rollback");
  await sql(
    "begin; savepoint s; create table undone (); rollback to s; comment on table orders is $a$secret4$$ $a$; commit",
  );
  await sql(
    "do $$ begin create index by_note on orders (note) where note <> E'\\' secret5'\n'\\' secret6'; end $$",
  );
  await withClient(cluster.superuser(leader), async (client) => {
    await client.query("create role \"it's\" password 'secret7''secret8'");
    await client.query('alter role "it\'s" set app.key to secret9');
    await client.query("alter system set work_mem = '7MB'");
    await client.query("select pg_reload_conf()");
  });
  const found = await historyWith(
    "the marks",
    (each) =>
      textsOf(each, "setting").some((text) => text.includes("7MB")) &&
      textsOf(each, "ddl").some((text) => text.includes("alter system")),
  );
  const ddl = textsOf(found, "ddl");
  t.same(
    ddl.filter((text) => /orders|scratch|undone|it's|alter system/.test(text)),
    [
      "create table orders (id int primary key, note varchar(?) default ? ) (app in app)",
      "comment on table orders is ? (app in app)",
      "create index by_note on orders (note) where note <> ? ? (app in app)",
      'create role "it\'s" password ? (postgres in app)',
      'alter role "it\'s" set app.key to ? (postgres in app)',
      "alter system set work_mem = ? (postgres in app)",
    ],
  );
});

t.test("writers that are stuck are an alarm, and no reason for a leader change", async (t) => {
  const { term } = await cluster.picture();
  const holder = new pg.Client({ connectionString: url, application_name: "report" });
  await holder.connect();
  t.teardown(() => holder.end());
  await holder.query("begin");
  await holder.query("select * from orders where note = 'secret10'");
  const waiting = "select from pg_stat_activity where wait_event_type = 'Lock'";
  const migration = sql("alter table orders add column total int");
  await poll(async () => (await sql(waiting)).rowCount === 1, { what: "the migration to wait", timeoutMs });
  const writers = [1, 2, 3].map((id) => sql(`insert into orders values (${id})`));
  const warningsOf = async () => (await cluster.pictureOf(leader)).warnings ?? [];
  await poll(async () => (await warningsOf()).some(({ reason }) => reason.startsWith("4 sessions")), {
    what: "the warning",
    timeoutMs,
    intervalMs: 1_000,
  });
  const { code, stdout } = await quorate("status", "--check", "--dir", cluster.dir);
  t.comment(stdout);
  t.equal(code, 1);
  t.match(
    stdout,
    new RegExp(`^WRITERS STUCK on ${leader}: 4 sessions wait .* application "report", idle in transaction`),
  );
  t.match(await metricsOf(cluster, leader), /^quorate_warning\{kind="writers_stuck".*\} 1$/m);
  await holder.query("rollback");
  await Promise.all([migration, ...writers]);
  await poll(async () => (await warningsOf()).length === 0, {
    what: "the warning to end",
    timeoutMs,
    intervalMs: 1_000,
  });
  t.has(await cluster.picture(), { leader, term });
});

t.test("so are leaked transactions that hold a whole pool", async (t) => {
  const status = () => quorate("status", "--check", "--dir", cluster.dir);
  const leaked = Array.from({ length: 40 }, () => new pg.Client({ connectionString: url }));
  await Promise.all(leaked.map((client) => client.on("error", () => undefined).connect()));
  // A client that has been refused after a long wait tries again.
  let isLeaking = true;
  const leaks = leaked.map(async (client) => {
    for (let hasBegun = false; isLeaking && !hasBegun;) {
      hasBegun = await client.query("begin; select 1").then(Boolean, () => false);
    }
  });
  const isWarned = async (): Promise<boolean> =>
    (await cluster.picture()).nodes.some(({ warnings = [] }) =>
      warnings.some(({ kind }) => kind === "clients_stuck"),
    );
  await poll(isWarned, { what: "the warning", timeoutMs, intervalMs: 1_000 });
  const { code, stdout } = await status();
  t.comment(stdout);
  t.equal(code, 1);
  t.match(
    stdout,
    /^CLIENTS STUCK on \w+: \d+ clients wait .*role "app", database "app".* idle in a transaction/m,
  );
  isLeaking = false;
  await Promise.all([...leaked.map((client) => client.end()), ...leaks]);
  await poll(async () => !(await isWarned()), { what: "the warning to end", timeoutMs, intervalMs: 1_000 });
});

t.test("the history outlasts the leader's machine, and needs no PostgreSQL", async (t) => {
  const followers = cluster.ids.filter((id) => id !== leader);
  await poll(async () => followers.every((id) => /"waiting":4/.test(stored(id))), {
    what: "the copies",
    timeoutMs,
    intervalMs: 1_000,
  });
  const sidecar = cluster.sidecarPid(leader);
  t.teardown(() => process.kill(sidecar, "SIGCONT"));
  process.kill(sidecar, "SIGSTOP");
  cluster.killPostgres(leader);
  rmSync(directoryOf(leader), { recursive: true });
  const next = await cluster.waitForLeader((id) => id !== leader, timeoutMs);
  for (const id of followers) {
    await done(t, cluster, "node", "stop", id, "--force");
  }
  const at = new Date().toISOString().slice(11, 19);
  const found: History = JSON.parse(await done(t, cluster, "history", "--at", at, "--json"));
  t.match(found.missing, [{ node: leader, hasCopy: true }]);
  t.match(
    found.blockers.filter(({ waiting }) => waiting === 4),
    [
      {
        node: leader,
        application: "report",
        query: /^select \* from orders where note = \?$/,
        waitingQuery: "alter table orders add column total int",
      },
    ],
  );
  t.equal(found.figures.find(({ name }) => name === "lockWaits")?.values.includes(4), true);
  t.match(textsOf(found, "leader").join("\n"), new RegExp(`^${next} became the leader in term \\d+`, "m"));
  const text = await done(t, cluster, "history", "--since", "20m");
  t.comment(text);
  t.match(text, new RegExp(`^NO ANSWER from ${leader}: .* Other nodes have copies`));
  t.notMatch(followers.map(stored).join(), /secret\d/);
});
