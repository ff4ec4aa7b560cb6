/** What the tests of leaving share: a cluster with settings, roles and rules, a writer, and the checks of the result. */
import { readdirSync, readFileSync } from "node:fs";
import { poll, sleep } from "@quorate/common";
import { coordinatorId, term } from "@quorate/consensus";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { changeSidecarConfig, start } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, quorate, type Run, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { stockBin } from "@quorate/lab/servers/stock.ts";
import type { StockRestore, StockServer } from "@quorate/lab/servers/stock-server.ts";
import { connectSidecar } from "@quorate/proto";
import type { Test } from "tap";

export const bin: string = await stockBin();
export const patience = { timeoutMs: 120_000, intervalMs: 200 };

export async function asSuperuser(cluster: TestCluster, sql: string, database = "app"): Promise<string> {
  const leader = await cluster.leader();
  const results = await withClient(cluster.superuser(leader, database), (client) => client.query(sql));
  return String(Object.values([results].flat().at(-1)?.rows[0] ?? {})[0]);
}

/** Three nodes in the production layout. Their gateways refuse the role "night shift". */
export async function startCluster(t: Test): Promise<TestCluster> {
  const cluster = await TestCluster.start(t, { backup: true, settings: { work_mem: "5MB" } });
  await cluster.down();
  const access = [
    { user: "night shift", action: "reject" },
    { database: ["app", "other db"], address: "127.0.0.1", action: "allow" },
  ] as const;
  for (const id of cluster.ids) {
    changeSidecarConfig(cluster, id, (config) => ({
      ...config,
      pooler: JSON.parse(JSON.stringify({ access })),
    }));
  }
  await start(cluster);
  for (const sql of [
    'create database "other db" owner app',
    "create database closed",
    `create role "night shift" login password 'night'; create role quorate_login_ldap;
     create role ada login in role quorate_login_ldap; alter role ada password 'unused';
     create role boss login in role quorate_login_ldap, pg_read_server_files; alter role boss password 'counts';
     alter role app set quorate.read_timeout = '6s'; alter role app set lock_timeout = '77s';
     alter database app set quorate.staleness_timeout = '6s';
     create table acknowledged (id int primary key); alter table acknowledged owner to app;
     create function timed() returns int language sql set quorate.read_timeout = '7s' return 1;
     select lo_from_bytea(4711, 'large')`,
  ]) {
    await asSuperuser(cluster, sql);
  }
  await asSuperuser(
    cluster,
    "create extension quorate; grant usage on schema public to quorate_monitor",
    "closed",
  );
  await asSuperuser(cluster, "alter database closed allow_connections false");
  await asSuperuser(cluster, "create extension quorate_workflows", "postgres");
  return cluster;
}

/** Inserts rows through the gateways, and notes which were acknowledged. */
export class Writer {
  readonly acknowledged: number[] = [];
  readonly #running: Promise<void>;
  #isStopped = false;

  constructor(t: Test, cluster: TestCluster) {
    this.#running = this.#run(cluster.gatewayUrls);
    t.teardown(() => this.stop());
  }

  async #run(urls: readonly string[]): Promise<void> {
    for (let id = 1; !this.#isStopped;) {
      await withClient({ connectionString: urls[id % urls.length], query_timeout: 5_000 }, async (client) => {
        while (!this.#isStopped) {
          await client.query("insert into acknowledged values ($1)", [++id]);
          this.acknowledged.push(id);
          await sleep(20);
        }
      }).catch(() => sleep(100));
    }
  }

  async progress(): Promise<void> {
    const before = this.acknowledged.length;
    await poll(() => this.acknowledged.length > before + 2, { what: "acknowledged rows", ...patience });
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    return this.#running;
  }
}

export async function lacking(server: StockServer, ids: readonly number[]): Promise<number[]> {
  const has = new Set(await server.column("select id from acknowledged"));
  return ids.filter((id) => !has.has(String(id)));
}

/** A coordinator recruits all nodes and dies, so the next leader's timeline skips a number. */
export async function failElection(cluster: TestCluster): Promise<void> {
  const request = {
    term: term((await cluster.picture()).term + 1),
    coordinator: coordinatorId("dies-at-once"),
    reason: "a test",
  };
  await Promise.all(
    cluster.open.file.nodes.map((node) => {
      const client = connectSidecar(grpcAddress(node));
      return client.recruit(request, { deadlineMs: 30_000 }).finally(() => client.close());
    }),
  );
}

export async function plainConf(t: Test, cluster: TestCluster): Promise<StockRestore["conf"]> {
  return JSON.parse(await done(t, cluster, "backup", "config", "--json"));
}

export async function leave(t: Test, server: Pick<StockServer, "data">, ...args: string[]): Promise<Run> {
  const run = await quorate("leave", server.data, "--bin-dir", bin, ...args);
  t.comment(`$ quorate leave ${args.join(" ")}\n${run.stdout}${run.stderr}`);
  return run;
}

export function refuses(t: Test, { code, stderr }: Run, reason: RegExp, title: string): void {
  t.not(code, 0, title);
  t.match(stderr, reason, title);
}

const tracesSql = `
  select nspname::text from pg_namespace where nspname ~ 'quorate'
  union all select extname from pg_extension where extname ~ 'quorate'
  union all select proname from pg_proc where probin ~ 'quorate' or proconfig::text ~ 'quorate'
  union all select relname from pg_class where relname ~ 'quorate' or relacl::text ~ 'quorate'
  union all select rolname from pg_roles where rolname ~ 'quorate'
  union all select setconfig::text from pg_db_role_setting where setconfig::text ~ 'quorate'
  union all select slot_name from pg_replication_slots
  union all select name from pg_file_settings where applied and (name || setting) ~ 'quorate'`;

/** The server runs with the settings, roles and rules of `startCluster`, and has nothing of ours. */
export async function checkStock(
  t: Test,
  server: StockServer,
  password: string,
  workMem: string,
): Promise<void> {
  t.same(await server.column("select datallowconn from pg_database where datname = 'closed'"), ["false"]);
  await server.column("alter database closed allow_connections true");
  for (const database of ["app", "other db", "closed", "postgres", "template1"]) {
    t.same(await server.column(tracesSql, database), [], `nothing of ours in ${database}`);
  }
  t.same(
    readdirSync(server.data).filter((name) => /quorate|signal/.test(name)),
    [],
  );
  t.notMatch(readFileSync(`${server.data}/postgresql.auto.conf`, "utf8"), /primary_conninfo|restore_command/);
  t.notMatch(readFileSync(`${server.data}/pg_hba.conf`, "utf8"), /quorate_/);
  t.same(await server.column("select convert_from(lo_get(4711), 'UTF8')"), ["large"]);
  t.same(await server.column("show archive_mode"), ["off"], "it never writes into the cluster's archive");
  const logIn = (user: string, secret: string, database: string) =>
    withClient({ host: "127.0.0.1", port: server.port, user, password: secret, database }, async (client) => {
      await client.query("create temporary table written (a int)");
      const sql = "select current_setting('work_mem') || ' ' || current_setting('lock_timeout') as shown";
      return (await client.query(sql)).rows[0].shown;
    });
  t.equal(await logIn("app", password, "other db"), `${workMem} 77s`, "the password and the settings");
  await t.rejects(logIn("app", "wrong", "app"), /password authentication failed/);
  await t.rejects(logIn("ada", "unused", "app"), /password authentication failed/);
  await t.resolves(logIn("boss", "counts", "app"), "a privileged role has no company login");
  await t.rejects(logIn("night shift", "night", "app"), /pg_hba.conf rejects/);
  await t.rejects(logIn("app", password, "postgres"), /no pg_hba.conf entry/);
}
