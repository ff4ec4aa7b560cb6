// needs: postgres
/** A fleet's gateway as a process. The map and two tenants have a real server each; sidecars are played. */

import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import net from "node:net";
import path from "node:path";
import { certify, freePort, newAuthority, newKey, poll } from "@quorate/common";
import { type Tenant, tenantSecret } from "@quorate/config/fleet-map.ts";
import { nodeId, term } from "@quorate/consensus/types.ts";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { playSidecar } from "@quorate/lab/sidecars/played.ts";
import {
  changesSinceSql,
  fleetTablesSql,
  putTenantsSql,
  removeTenantSql,
} from "@quorate/proto/tables/fleet-tables.ts";
import { cancelRequest, message } from "@quorate/wire/build.ts";
import pg from "pg";
import tap, { test } from "tap";
import { ServerLogin } from "../src/backend/server-login.ts";

const key = "the key of a fleet, which is long enough";
const host = "127.0.0.1";
const until = (what: string, check: () => boolean | Promise<boolean>) =>
  poll(async () => (await check()) || undefined, { what, timeoutMs: 20_000, intervalMs: 20 });
const entryOf = (name: string, grpcPort: number): Tenant => ({
  name,
  id: `id-of-the-${name}`,
  nodes: [{ id: nodeId("n1"), host, grpcPort }],
  databases: [{ name: `${name}_db`, inside: "postgres" }],
});

/** All have the same names of roles, databases and nodes. */
async function startCluster(name: string) {
  const postgres = await startPostgres({ cluster_name: name, shared_buffers: "8MB" });
  const secret = (use: "token" | "gateway") => tenantSecret(key, entryOf(name, 1), use);
  await postgres.sql(`create role quorate_gateway login password '${secret("gateway")}';
    grant select on pg_authid to quorate_gateway; create role app login password '${name}'`);
  const status = leaderStatus("n1", { pgPort: postgres.port });
  const sidecar = await playSidecar(status, { cluster: name, token: () => secret("token") });
  return { postgres, sidecar, status, secret, entry: entryOf(name, sidecar.port) };
}

const [home, red, blue] = await Promise.all([
  startCluster("home"),
  startCluster("red"),
  startCluster("blue"),
]);
const gateways = new GatewayProcesses();
const clients: pg.Client[] = [];
tap.teardown(async () => {
  await gateways.end();
  await Promise.all([home, red, blue].flatMap(({ postgres, sidecar }) => [postgres.stop(), sidecar.stop()]));
});
tap.afterEach(() => Promise.all(clients.splice(0).map((each) => each.end())));
const put = (...tenants: Tenant[]) => home.postgres.sql(putTenantsSql(tenants));
await home.postgres.sql(fleetTablesSql() + fleetTablesSql());
await put(red.entry, blue.entry);

const authority = await newAuthority("test");
const tlsKey = newKey();
const cert = await certify({ name: "door", unit: "node", hosts: ["*.db.test"], days: 1 }, tlsKey, authority);
for (const [name, text] of Object.entries({
  key,
  tlsKey,
  cert,
  password: home.secret("gateway"),
  token: home.secret("token"),
})) {
  writeFileSync(path.join(gateways.directory, name), text);
}
const [port, httpPort] = [await freePort(), await freePort()];
const config = {
  listen: { port },
  metrics: { port: httpPort },
  sidecars: [{ host, grpcPort: home.sidecar.port }],
  sidecarTokenFile: "token",
  authentication: { user: "quorate_gateway", passwordFile: "password" },
  admin: { users: ["app"] },
  tls: { certFile: "cert", keyFile: "tlsKey" },
  fleet: { keyFile: "key", domain: "db.test", idleMs: 300, wakesPerAddress: 5 },
};
gateways.configure(config);
let gateway = await gateways.start();

async function connect(database: string, password: string, more: pg.ClientConfig = {}): Promise<pg.Client> {
  const client = new pg.Client({ host, port, user: "app", database, password, ...more });
  client.on("error", () => {});
  await client.connect();
  clients.push(client);
  return client;
}
const by = (name: string) => ({ ssl: { servername: `${name}.db.test`, ca: authority.cert } });
const where = async (client: pg.Client | Promise<pg.Client>): Promise<string> =>
  (await (await client).query({ name: "same", text: "select current_setting('cluster_name') as at" })).rows[0]
    .at;
const http = (route: string) =>
  fetch(`http://${host}:${httpPort}/${route}`, {
    headers: { authorization: `Bearer ${home.secret("token")}` },
  });
const letGo = ({ sidecar }: typeof red) =>
  until("no watch and no lease", () => sidecar.watchers.size + sidecar.holders.size === 0);
/** A login with an unknown name makes the gateway read the map. */
const caughtUp = () => connect("nothing", "").catch(() => {});

async function waitAtMost(waitMs: number): Promise<void> {
  gateways.configure({ ...config, pool: { waitMs } });
  await (await connect("quorate", "home")).query("reload");
}

test("only a tenant with clients is watched and leased", async (t) => {
  t.equal(red.sidecar.watchers.size, 0);
  const client = await connect("red_db", "red");
  t.equal(await where(client), "red");
  await until("a lease", () => red.sidecar.holders.size === 1);
  t.same([red.sidecar.watchers.size, blue.sidecar.watchers.size], [1, 0]);
  await client.end();
  await letGo(red);
  await until(
    "no connections",
    async () => (await red.postgres.sql("select count(client_addr) from pg_stat_activity")) === "0",
  );
});

test("the name or SNI finds the cluster, and only its own passwords count", async (t) => {
  t.equal(await where(connect("red_db", "red")), "red");
  t.equal(await where(connect("blue_db", "blue")), "blue");
  t.equal(await where(connect("postgres", "blue", by("blue"))), "blue");
  t.equal(await where(connect("red_db", "red", by("RED"))), "red");
  t.equal(await where(connect("red_db", "red", by("red_db"))), "red");
  await t.rejects(connect("blue_db", "blue", by("red_db")), { code: "28P01" });
  await t.rejects(connect("blue_db", "red"), { code: "28P01" });
  await t.rejects(connect("blue_db", "blue", by("red")), { code: "28P01" });
  await t.rejects(connect("blue_db", "red", by("red")), { code: "3D000" });
  await t.rejects(connect("red_db", "red", by("green")), /tenant "green" does not exist/);
  await t.rejects(connect("postgres", "home"), { code: "3D000" }, "the map's database is closed");
  await t.rejects(connect("quorate", "red"), { code: "28P01" }, "the console is the fleet's");
  await t.rejects(connect("quorate", "red", by("red")), { code: "3D000" });
});

test("the console names tenants, and metrics don't", async (t) => {
  await where(connect("red_db", "red"));
  const console = await connect("quorate", "home");
  t.match(
    (await console.query("show tenants")).rows.find((row) => row.tenant === "red"),
    { leader: "n1" },
  );
  t.equal((await console.query("tenant red show clients")).rows.length, 1);
  await t.rejects(console.query("pause"), { code: "0A000" });
  const metrics = await (await http("metrics")).text();
  t.match(metrics, /^quorate_gateway_fleet_clients 1$/m);
  t.notMatch(metrics, /"(red|app)/);
});

test("large messages pass the rounds unchanged, and a cancel request finds its tenant", async (t) => {
  const [one, other] = [await connect("red_db", "red"), await connect("blue_db", "blue")];
  const text = Array.from({ length: 500_000 }, (_, at) => at).join();
  t.ok((await one.query("select $1::text as back", [text])).rows[0].back === text);
  const cancelled = t.rejects(other.query("select pg_sleep(60)"), { code: "57014" });
  await until(
    "it runs",
    async () =>
      (await blue.postgres.sql("select 1 from pg_stat_activity where wait_event = 'PgSleep'")) === "1",
  );
  const { processID, secretKey } = other as unknown as { processID: number; secretKey: number };
  net
    .connect(port, host)
    .write(cancelRequest(Buffer.from(Int32Array.of(processID, secretKey).buffer).swap32()));
  await cancelled;
});

test("changes of the map: a new name counts at once, limits hold, a new id ends the old clients", async (t) => {
  const old = await connect("red_db", "red");
  await put({
    ...red.entry,
    databases: [{ name: "it's\\new", inside: "postgres" }],
    limits: { clients: 3, servers: 2 },
  });
  const all = [old, await connect("it's\\new", "red"), await connect("it's\\new", "red")];
  await t.rejects(connect("it's\\new", "red"), /already has 3 clients/);
  await t.rejects(connect("red_db", "red"), { code: "3D000" });
  const answers = await Promise.all(
    all.map((each) => each.query("select pg_backend_pid() as pid, pg_sleep(0.1)")),
  );
  t.ok(new Set(answers.map(({ rows }) => rows[0].pid)).size <= 2);
  const ended = new Promise((resolve) => old.once("error", resolve));
  await home.postgres.sql(
    `begin; ${removeTenantSql("red")}; ${putTenantsSql([{ ...red.entry, id: "another-red" }])}; commit`,
  );
  await caughtUp();
  t.match(await ended, { code: "57P01" });
  await home.postgres.sql(`${removeTenantSql("red")}; ${putTenantsSql([red.entry])}`);
  await caughtUp();
});

test("the tables: unique names, only what has changed, and everything for a stamp that they don't know", async (t) => {
  const since = async (stamp: string) => JSON.parse(await home.postgres.sql(changesSinceSql(stamp)));
  const first = await since("lost in a restore");
  t.same([first.whole, first.tenants.length], [true, 2]);
  await t.rejects(put({ ...red.entry, databases: blue.entry.databases }), /duplicate key/);
  await t.rejects(put({ ...red.entry, id: "another-red" }), /duplicate key/);
  await put(blue.entry);
  const { whole, tenants } = await since(first.stamp);
  t.same([whole, tenants], [false, [["blue", blue.entry]]]);
});

test("a wrong map leads to no other tenant, and a tenant can't send the gateway elsewhere", async (t) => {
  await waitAtMost(2_000);
  await put(entryOf("stale", red.sidecar.port));
  await blue.postgres.sql(`alter database template1 set quorate_import.serves = 'old';
    select format('alter database template1 set quorate_import.cluster = %L', system_identifier) from pg_control_system() \\gexec`);
  const imported = async () => where(connect("template1", "blue", by("blue")));
  await Promise.all([
    t.rejects(connect("stale_db", "red"), /no node leads/),
    t.rejects(imported, /being imported/),
  ]);
  await blue.postgres.sql("alter database template1 set quorate_import.serves = 'new'");
  await t.resolves(imported, "from the switch on it is served here");
});

test("strangers wake only a few tenants, and a client from elsewhere waits for its own", async (t) => {
  const asleep = { ...red.status, postgres: "stopped", state: null, sleep: "suspended" } as const;
  const others = await playSidecar(asleep);
  t.teardown(() => others.stop());
  const names = Array.from({ length: 30 }, (_, at) => `sleeper${at}`);
  await put(...names.map((name) => entryOf(name, others.port)));
  await letGo(red);
  red.sidecar.report(asleep);
  const strangers = names.map((name) => {
    const socket = net.connect({ host, port, localAddress: "127.0.0.2" });
    socket.write(ServerLogin.startup(new Map(Object.entries({ user: "app", database: `${name}_db` }))));
    return once(socket, "data").then(String);
  });
  await until("some are woken", () => others.orders.length >= 5 && others.watchers.size >= 5);
  const answer = where(connect("red_db", "red"));
  await until("its call", () => red.sidecar.orders.includes("wake"));
  red.sidecar.report(red.status);
  t.equal(await answer, "red");
  t.equal((await Promise.all(strangers)).filter((text) => text.includes("too many databases")).length, 25);
  await until("they are let go", () => others.watchers.size === 0);
});

test("clients that wait for the databases of a dead host don't keep their address from others", async (t) => {
  const [names, nowhere] = [Array.from({ length: 8 }, (_, at) => `dead${at}`), await freePort()];
  await put(...names.map((name) => entryOf(name, nowhere)));
  await caughtUp();
  await letGo(blue);
  const knock = async (name: string) => {
    const socket = net.connect({ host, port, localAddress: "127.0.0.3" });
    t.teardown(() => socket.destroy());
    await once(socket, "connect");
    socket.write(ServerLogin.startup(new Map(Object.entries({ user: "app", database: `${name}_db` }))));
    return socket;
  };
  await Promise.all(names.map(knock));
  await caughtUp();
  t.match(String(await once(await knock("blue"), "data")), "SCRAM");
});

async function limit(fleet: object): Promise<void> {
  gateways.configure({ ...config, fleet: { ...config.fleet, ...fleet } });
  await (await connect("quorate", "home")).query("reload");
}

test("a tenant that fills the memory loses that connection, and no other", async (t) => {
  const others = [await connect("red_db", "red"), await connect("blue_db", "blue")];
  const prepare = async (count: number): Promise<void> => {
    const client = await connect("red_db", "red");
    const ended = once(client, "error").then(([error]) => Promise.reject(error));
    for (let each = 0; each < count; each++) {
      await Promise.race([
        ended,
        client.query({ name: `s${each}`, text: `select ${each} -- ${"x".repeat(20_000)}` }),
      ]);
    }
    await client.end();
  };
  await limit({ memoryBytes: 2 ** 20 });
  await t.rejects(prepare(20_000), { code: "53200" });
  const floods = {
    "a long message": message(0x51, Buffer.alloc(4e6, " ")).subarray(0, -1),
    "answers that it doesn't read": Buffer.alloc(20e6, message(0x53, Buffer.alloc(0))),
  };
  for (const [what, bytes] of Object.entries(floods)) {
    const socket = new net.Socket();
    await connect("red_db", "red", { stream: () => socket });
    socket.pause().write(bytes);
    await until(what, async () => (await (await http("metrics")).text()).includes("fleet_clients 2\n"));
    socket.destroy();
  }
  t.same(await Promise.all(others.map(where)), ["red", "blue"]);
  // Last, because its statements stay on a server connection, which the low limit would end.
  await limit({ memoryBytes: 2 ** 27 });
  await t.resolves(prepare(200), "control");
});

test("a tenant can't take the last server connections, and its waiters are served later", async (t) => {
  await letGo(blue);
  await limit({ allServers: 10 });
  const all = await Promise.all(Array.from({ length: 12 }, () => connect("red_db", "red")));
  let begun = 0;
  const asked = all.map((each) => each.query("begin").then(() => begun++));
  await until("its part", () => begun >= 8);
  t.equal(await where(connect("blue_db", "blue")), "blue");
  t.equal(begun, 8);
  await Promise.all(all.map((each, at) => asked[at]?.then(() => each.query("commit"))));
  await limit({});
});

test("only a quiet tenant's leader is watched, until it falls silent or sleeps", async (t) => {
  const way = net.createServer((socket) => {
    const server = net.connect(red.postgres.port, host).on("error", () => {});
    socket.on("error", () => {}).on("close", () => server.destroy());
    server.pipe(socket).on("data", (bytes) => isSilent || server.write(bytes));
  });
  let isSilent = false;
  await once(way.listen(0, host).unref(), "listening");
  const first = await playSidecar(leaderStatus("n1", { pgPort: (way.address() as net.AddressInfo).port }));
  const second = await playSidecar(followerStatus("n2", "n1"));
  t.teardown(() => Promise.all([first.stop(), second.stop()]));
  const nodes = [first, second].map((each, at) => ({ id: nodeId(`n${at + 1}`), host, grpcPort: each.port }));
  await letGo(red); // a sidecar that leaves the map gets no goodbye, and played leases never expire
  await put({ ...red.entry, nodes });
  await caughtUp();
  const quietClient = async (): Promise<pg.Client> => {
    await until("it is closed", () => first.watchers.size + red.sidecar.watchers.size === 0);
    const client = await connect("red_db", "red");
    await until("one watch", () => first.watchers.size + second.watchers.size === 1);
    return client;
  };
  const client = await quietClient();
  isSilent = true;
  const next = leaderStatus("n2", { pgPort: red.postgres.port, term: term(red.status.term + 1) });
  second.report(next);
  t.equal(await where(client), "red");
  first.report(followerStatus("n1", "n2"));
  await client.end();

  const sleeper = await quietClient();
  const asleep = { postgres: "stopped", state: null, sleep: "suspended" } as const;
  first.report({ ...red.status, ...asleep });
  second.report({ ...next, ...asleep });
  await until("no servers", async () => (await (await http("metrics")).text()).includes("fleet_servers 0\n"));
  const answer = where(sleeper);
  await until("both are woken", () => first.orders.length > 0 && second.orders.length > 0);
  second.report(next);
  t.equal(await answer, "red");
  await sleeper.end();
  await letGo({ ...red, sidecar: second });
  await put(red.entry);
  await caughtUp();
});

test("clients follow a restart, each to its own tenant", async (t) => {
  await waitAtMost(30_000);
  const all = [
    await connect("red_db", "red"),
    await connect("blue_db", "blue"),
    await connect("postgres", "blue", by("blue")),
  ];
  await Promise.all(all.map(where));
  const before = gateway;
  gateway = await gateways.start("--take-over");
  await until("only relays are left", () => before.lines.some((line) => line.includes("stays to relay")));
  t.same(await Promise.all(all.map(where)), ["red", "blue", "blue"]);
  await all[2]?.end();
  t.equal(await before.ended, 0);
});

test("without the fleet's own cluster the map comes from memory, and after a crash from the file", async (t) => {
  await until("the file", () =>
    readFileSync(path.join(gateways.directory, "fleet-map.json"), "utf8").includes("stale"),
  );
  await letGo(red);
  await home.postgres.kill();
  t.equal(await where(connect("red_db", "red")), "red");
  gateway.child.kill("SIGKILL");
  await gateway.ended;
  gateways.configure({ ...config, transport: "net" });
  gateway = await gateways.start();
  t.equal(await where(connect("postgres", "blue", by("blue"))), "blue");
  t.equal((await http("health")).status, 200);
  await t.rejects(connect("green_db", ""), /can't read the fleet's map/);
  gateway.child.kill("SIGTERM");
  t.equal(await gateway.ended, 0);
});
