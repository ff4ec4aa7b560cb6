// needs: postgres
/** What `npm start` makes: every gateway reaches its servers by the native transport, and its own by a socket. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { guardedGet, poll } from "@quorate/common";
import { readSecret } from "@quorate/config/config-file.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { accessOf } from "@quorate/control/deployment/deployment.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { ClientConfig } from "pg";
import t from "tap";

// With log_hostname, PostgreSQL has named a client's host before it reads pg_hba.conf.
const cluster = await TestCluster.start(t, { settings: { log_hostname: "on" } });
await cluster.waitUntilWhole();
const app = { user: "app", password: cluster.secret("app.password"), database: "app" };
const rootOf = (id: string) => paths.node(cluster.dir, id);
const rows = (config: ClientConfig, sql: string) =>
  withClient(config, async (client) => (await client.query(sql)).rows);

const gatewayOf = (id: string, more: ClientConfig = {}): ClientConfig => ({
  ...app,
  host: cluster.node(id).host,
  port: cluster.node(id).ports.pooler ?? 0,
  ssl: { ca: readFileSync(path.join(rootOf(id), "pooler", "ca.pem"), "utf8") },
  ...more,
});
const socketOf = (id: string, more: ClientConfig = {}): ClientConfig => ({
  ...app,
  host: nodePaths(rootOf(id)).own,
  port: cluster.node(id).ports.postgres,
  ...more,
});

/** The counters of a node's gateway, as "native socket" or "node tls". */
async function pathsOf(id: string): Promise<string[]> {
  const { host, ports } = cluster.node(id);
  const { tls } = accessOf(cluster.open);
  const { body } = await guardedGet({ host, port: ports.http, path: "/metrics", tls, timeoutMs: 30_000 });
  const found = body.matchAll(
    /^quorate_gateway_server_connections_total\{.*transport="(\w+)",route="(\w+)"/gm,
  );
  return [...found]
    .map(([, transport, route]) => `${transport === "node" ? "node" : "native"} ${route}`)
    .sort();
}

const whereSql = `select inet_server_port() as port, host(inet_server_addr()) as server, host(inet_client_addr()) as client,
  host(client_addr) as listed, current_setting('tcp_user_timeout') as timeout, session_user
  from pg_stat_activity where pid = pg_backend_pid()`;

t.test("the counters show the native transport, and a session looks the same on each route", async (test) => {
  const leader = await cluster.leader();
  const direct = await rows({ connectionString: cluster.url(leader) }, whereSql);
  for (const id of cluster.ids) {
    test.same(await rows(gatewayOf(id), whereSql), direct, `through the gateway of ${id}`);
    await rows(gatewayOf(id, { options: "-c quorate.read=eventual" }), "select 1");
    test.same(
      (await pathsOf(id)).filter((each) => id !== leader || each !== "native tls"),
      id === leader ? ["native socket"] : ["native socket", "native tls"],
    );
  }
  test.notMatch(await done(test, cluster, "status"), /slower/);
});

t.test("the gateway's socket trusts nobody", async (test) => {
  const id = await cluster.leader();
  const superuser = cluster.superuser(id);
  await rows(superuser, "create role ada login password 'right'");
  const tries = (more: ClientConfig) => rows(socketOf(id, more), "select 1 as one");
  test.same(
    await rows(superuser, "select 1 as one"),
    [{ one: 1 }],
    "control: the ordinary socket needs no password",
  );
  for (const user of ["postgres", "quorate_control", "quorate_replication"]) {
    await test.rejects(tries({ user, database: "app" }), { code: "28000" }, user);
  }
  for (const user of ["app", "ada", "quorate_gateway", "nobody"]) {
    await test.rejects(tries({ user, password: "wrong" }), { code: "28P01" }, user);
  }
  const sidecar = loadSidecarConfig(paths.sidecarConfig(cluster.dir, id));
  const replication = {
    user: "quorate_replication",
    password: readSecret(sidecar.replication.passwordFile, "replication"),
  };
  await test.rejects(tries({ ...replication, replication: "true" } as ClientConfig), /client certificate/);
  await test.rejects(tries({ ...replication, database: "postgres" }), /client certificate/);
  test.same(await tries({ user: "ada", password: "right" }), [{ one: 1 }]);
  await rows(superuser, "alter role ada valid until '2001-01-01'");
  await test.rejects(tries({ user: "ada", password: "right" }), { code: "28P01" }, "an expired password");
});

t.test("an operator's lines for pg_hba.conf count there as they do over TLS", async (test) => {
  const id = await cluster.leader();
  const lines = {
    plain: ["hostnossl all plain all reject", undefined],
    secure: ["hostssl all secure all reject", /rejects connection/],
    near: ["host all near 127.0.0.0/8 reject", /rejects connection/],
    far: ["host all far 192.0.2.0/24 reject", undefined],
    named: ["host all named localhost reject", /rejects connection/],
    certified: ["hostssl all certified all cert", /certificate/],
  } as const;
  const file = path.join(cluster.dir, "lines.conf");
  writeFileSync(
    file,
    Object.values(lines)
      .map(([line]) => `${line}\n`)
      .join(""),
  );
  for (const user of Object.keys(lines)) {
    await rows(cluster.superuser(id), `create role ${user} login password 'right'`);
  }
  await done(test, cluster, "login", "rules", "--hba", file);
  const overTls = (user: string) =>
    gatewayOf(id, { user, password: "right", port: cluster.node(id).ports.postgres });
  await poll(
    () =>
      rows(overTls("secure"), "select").then(
        () => false,
        () => true,
      ),
    {
      what: "the lines to take effect",
      timeoutMs: 60_000,
    },
  );
  for (const [user, [line, refusal]] of Object.entries(lines)) {
    for (const config of [overTls(user), socketOf(id, { user, password: "right" })]) {
      const login = rows(config, "set tcp_keepalives_idle = 77");
      await (refusal === undefined ? test.resolves(login, line) : test.rejects(login, refusal, line));
    }
  }
  const pending = await rows(cluster.superuser(id), "select name from pg_settings where pending_restart");
  test.same(pending, [], "the reload has found the list of sockets unchanged");
  test.notMatch(cluster.log(id, "postgres"), /sockopt|cannot be changed without restarting/);
});

t.test("without the socket the gateway uses TLS, and status says so", async (test) => {
  const id = await cluster.leader();
  rmSync(`${nodePaths(rootOf(id)).own}/.s.PGSQL.${cluster.node(id).ports.postgres}`);
  const isSecure = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
  test.same(await rows(gatewayOf(id, { user: "far", password: "right" }), isSecure), [{ ssl: true }]);
  test.match(await done(test, cluster, "status"), `${id}: its gateway reaches its Postgres by TCP`);

  cluster.killPostgres(id);
  await cluster.waitForLeader((other) => other !== id);
  await cluster.waitUntilWhole();
  await done(test, cluster, "switchover", "--to", id);
  test.same(await rows(gatewayOf(id), isSecure), [{ ssl: false }], "the next Postgres has a socket again");
});

t.test("status names a gateway that runs without the native transport", async (test) => {
  const pooler = path.join(rootOf("n1"), "pooler");
  const {
    localServer: _,
    home: __,
    ...config
  } = JSON.parse(readFileSync(path.join(pooler, "gateway.json"), "utf8"));
  const own = path.join(cluster.dir, "slow");
  mkdirSync(own);
  const file = path.join(own, "gateway.json");
  const text = JSON.stringify({ ...config, listen: { port: 0 } });
  writeFileSync(file, text.replaceAll(/"(\w+\.pem|token|password)"/g, `"${pooler}/$1"`));
  const main = fileURLToPath(new URL("../gateway/src/main.ts", import.meta.url));
  const env = { ...process.env, CC: "false", QUORATE_CACHE_DIR: own };
  const gateway = spawn(process.execPath, [main, "--config", file], { env, stdio: "ignore" });
  test.teardown(async () => void (gateway.kill() && (await once(gateway, "exit"))));
  const warning = new RegExp(`the gateway \\S+-${gateway.pid}-\\w+ is slower .* Run "quorate prepare"`);
  const says = async () => warning.test(await done(test, cluster, "status"));
  test.ok(await poll(says, { what: "the warning", timeoutMs: 60_000, intervalMs: 1_000 }));
});
