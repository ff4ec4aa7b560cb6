// needs: postgres
/** Nodes that are alive but wrong: each cause is named, has its consequences, and goes when it is mended. */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { poll, runAsPostgres } from "@quorate/common";
import { failedChecks, isChecked } from "@quorate/consensus";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { metricsOf } from "@quorate/lab/clusters/backup-cluster.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { manage } from "@quorate/proto/management.ts";
import pg from "pg";
import t from "tap";

const limits = { timeoutMs: 120_000, intervalMs: 1_000 };
const cluster = await TestCluster.start(t, {
  asMachines: false,
  gateway: true,
  settings: { max_standby_streaming_delay: "-1" },
});
const leader = await cluster.leader();
const [one = "", other = ""] = cluster.ids.filter((id) => id !== leader);

const sql = async (id: string, text: string, database = "app") =>
  (await withClient(cluster.superuser(id, database), (client) => client.query(text))).rows;
const said = async (...words: string[]): Promise<string> =>
  (await quorate(...words, "--dir", cluster.dir)).stdout;
const dataOf = (id: string): string => join(cluster.dir, "nodes", id, "data");
const routes = async (id: string, ...paths: string[]): Promise<number[]> =>
  await Promise.all(
    paths.map(async (path) => (await fetch(`http://127.0.0.1:${cluster.node(id).ports.http}${path}`)).status),
  );

type ByNode = Readonly<Record<string, string>>;

/** Until exactly these checks fail, and all are made except those that are `unknown`. */
async function untilFailing(wanted: ByNode, unknown: ByNode = {}): Promise<void> {
  let seen = "";
  const isSo = async (): Promise<boolean> => {
    const { nodes } = await cluster.picture();
    seen = JSON.stringify(nodes.map(({ id, checks }) => [id, checks?.filter(({ state }) => state !== "ok")]));
    return nodes.every((node) => {
      const notMade = (node.checks ?? []).filter(({ state }) => state !== "ok" && state !== "failed");
      const isMade =
        unknown[node.id] === undefined
          ? isChecked(node)
          : String(notMade.map(({ name, state }) => `${name} ${state}`)) === `${unknown[node.id]} unknown`;
      return isMade && String(failedChecks(node).map(({ name }) => name)) === (wanted[node.id] ?? "");
    });
  };
  await poll(isSo, { what: `the failures ${JSON.stringify(wanted)}`, ...limits, seen: () => seen });
}

t.test("a sound cluster passes all checks", async (t) => {
  await untilFailing({});
  t.notMatch(await said("status"), /CHECK/);
  t.same(await routes(one, "/follower", "/ready", "/gateway"), [200, 200, 200]);
  const asked = { locales: ["C", "xx_YY.UTF-8"] };
  const has = await manage(grpcAddress(cluster.node(one)), "provisions", asked);
  t.same(has.locales, ["C"], "what an import asks the other nodes");
  t.ok(has.extensions.includes("citext"));
});

t.test("replay that stands still", async (t) => {
  await sql(leader, "create table t as select 1 as n; grant select on t to app");
  const reader = new pg.Client(cluster.superuser(other));
  await reader.connect();
  t.teardown(() => reader.end());
  await poll(async () => (await sql(other, "select from pg_class where relname = 't'")).length > 0, {
    what: "the table",
    ...limits,
  });
  const [{ pid }] = (
    await reader.query("begin").then(() => reader.query("select pg_backend_pid() as pid from t"))
  ).rows;
  await sql(one, "select pg_wal_replay_pause()");
  await sql(leader, "alter table t add m int; update t set n = 2");
  await untilFailing({ [one]: "replay", [other]: "replay" });
  await poll(async () => String(await routes(one, "/follower", "/ready")) === "503,503", {
    what: "503",
    ...limits,
  });

  const status = await said("status");
  t.match(
    status,
    new RegExp(`CHECK FAILED on ${one}: replay \\(not fit to lead; gets no reads\\): recovery has paused`),
  );
  t.match(status, "SELECT pg_wal_replay_resume()");
  t.match(status, new RegExp(`on ${other}: replay \\(gets no reads\\).*a query is in its way`));
  t.match(status, `pg_terminate_backend(${pid})`);
  t.match(await said("explain"), /node_check_failed .*recovery has paused/);
  t.match(await metricsOf(cluster, one), /quorate_check_failed\{check="replay".*\} 1/);
  const url = (await said("url")).trim();
  const read = await withClient({ connectionString: url, options: "-c quorate.read=eventual" }, (client) =>
    client.query("select n from t"),
  );
  t.same(read.rows, [{ n: 2 }], "the gateway reads on the leader");

  await reader.query("commit");
  await sql(one, "select pg_wal_replay_resume()");
  await untilFailing({});
  t.same(await routes(one, "/follower"), [200]);
});

t.test("what a machine lacks, and logins that would fail", async (t) => {
  // Only the leader has the first directory. All three nodes see the second one.
  const shared = join(cluster.dir, "nodes", leader, "shared");
  await runAsPostgres("mkdir", [join(dataOf(leader), "fast"), shared]);
  await sql(leader, "create tablespace fast location '/proc/self/cwd/fast'");
  await sql(leader, `create tablespace shared location '${shared}'`);
  await sql(
    leader,
    "create table far tablespace fast as select 7 as n; create table near (n int) tablespace shared",
  );
  // The nodes share one machine, so the catalog is made to ask for what it doesn't have.
  await sql(leader, "create database abroad");
  await sql(leader, "update pg_database set datcollate = 'xx_YY.UTF-8' where datname = 'abroad'");
  await sql(
    leader,
    `create extension citext; update pg_proc set probin = '$libdir/gone' where proname = 'citext_eq';
     create collation aged (provider = icu, locale = 'de', version = '0.1');
     create table words (w text collate aged)`,
  );
  // The lines for the own roles come before those of pg_hba.conf.
  const hba = join(cluster.dir, "nodes", one, "run", "own", "hba.conf");
  const rules = readFileSync(hba, "utf8");
  writeFileSync(hba, `host replication all all reject\nhost all quorate_gateway all reject\n${rules}`);
  await sql(one, "select pg_reload_conf()");
  const lacks = "tablespaces,locales,collations,extensions";
  // The check new_sessions logs in with the gateways' role, so it can't tell whether other roles get in.
  await untilFailing(
    { [one]: `replication_login,gateway_login,${lacks}`, [other]: lacks },
    { [one]: "new_sessions" },
  );

  const status = await said("status");
  t.match(status, /replication_login .*pg_hba.conf rejects replication connection.*\n.*quorate node restart/);
  t.match(status, /tablespace "fast" is in .*could not use directory "\/proc\/self\/cwd\/fast"/);
  t.match(status, /"abroad": database locale is incompatible with operating system.*xx_YY.*\n.*locale-gen/);
  t.match(status, /collation public.aged .* version 0\.1, .*\n.*REFRESH VERSION/);
  t.match(status, /could not access file "(\$libdir\/)?gone"/);
  t.same(await routes(one, "/gateway", "/ready", "/follower"), [503, 503, 200]);
  t.same(await sql(other, "select n from far"), [{ n: 7 }], "the followers have the tablespace all the same");
  const place = "select pg_tablespace_location(oid) as place from pg_tablespace where spcname = 'shared'";
  t.not((await sql(other, place))[0].place, shared, "no follower writes into the leader's files");

  writeFileSync(hba, rules);
  await sql(one, "select pg_reload_conf()");
  await sql(leader, "drop table far, words; drop extension citext");
  await sql(leader, "drop tablespace fast");
  await sql(leader, "drop database abroad");
  await untilFailing({});
  t.equal(await cluster.leader(), leader);
});

t.test("the application is locked out", async (t) => {
  const named = async (act: string, pattern: RegExp): Promise<void> => {
    await sql(leader, act);
    await poll(async () => pattern.test(await said("status")), { what: `status to name ${act}`, ...limits });
  };
  await named(
    "revoke connect on database app from public, app",
    /client_logins: .*\n.*GRANT CONNECT ON DATABASE/,
  );
  await named(
    "grant connect on database app to app; alter role app password 'changed by hand'",
    /client_logins: the password .*\n.*secret rotate app --now --password-file/,
  );
  const file = join(t.testdir(), "password");
  writeFileSync(file, "changed by hand\n");
  await said("secret", "rotate", "app", "--now", "--password-file", file);
  await untilFailing({});
  t.match(await said("secret", "app"), /changed by hand/);
});
