/**
 * `npm run bench -- fleet`: what a fleet costs one gateway, and what one tenant can do to another. PgBouncer is the peer.
 * Real: the gateway's process, the map in PostgreSQL, clients with TLS and SCRAM, every connection to a sidecar (gRPC, mutual
 * TLS) or a server (TLS), and the quiet tenant's PostgreSQL. Played: what sidecars say, and the other tenants' servers.
 */
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { chownSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { availableParallelism, loadavg } from "node:os";
import path from "node:path";
import {
  certify,
  freePort,
  makePostgresTempDirectory,
  newAuthority,
  newKey,
  poll,
  sleep,
} from "@quorate/common";
import type { Tenant } from "@quorate/config/fleet-map.ts";
import { nodeId } from "@quorate/consensus";
import { leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { playSidecar } from "@quorate/lab/sidecars/played.ts";
import { percentile } from "@quorate/lab/statistics.ts";
import { serverCredentials } from "@quorate/proto";
import { fleetTablesSql, putTenantsSql } from "@quorate/proto/tables/fleet-tables.ts";
import { Command } from "commander";
import pg from "pg";
import type { Part } from "./fleet-player.ts";
import { findPgbouncer, pgbouncerVersion } from "./lib/pgbouncer.ts";
import { spawnPgbouncer } from "./lib/pgbouncer-process.ts";

const values = new Command("npm run bench -- fleet")
  .description("measures what a fleet costs one gateway, and what one tenant can do to another")
  .option("--registered <count>", "tenants in the map", "10000")
  .option("--active <count>", "tenants with a client", "1000")
  .option("--seconds <count>", "for each measurement", "5")
  .option("--at-once <count>", "first logins at a time", "4")
  .option(
    "--noises <names>",
    "what the neighbour sends",
    "queries,pipelines,results,new texts,long texts,logins",
  )
  .parse()
  .opts<Record<"registered" | "active" | "seconds" | "noises" | "atOnce", string>>();
const [registered, active, seconds] = [
  Number(values.registered),
  Number(values.active),
  Number(values.seconds),
];
const atOnce = Number(values.atOnce);
const names = Array.from({ length: registered }, (_, at) => `t${at}`);
const host = "127.0.0.1";
const say = (...cells: (string | number)[]) => process.stdout.write(`| ${cells.join(" | ")} |\n`);
function head(...cells: string[]): void {
  process.stdout.write("\n");
  say(...cells);
  say(...cells.map(() => "---"));
}
const spread = (ms: number[]): string =>
  [0.5, 0.99]
    .map((share) =>
      percentile(
        ms.toSorted((a, b) => a - b),
        share,
      ).toFixed(1),
    )
    .join(" / ");

const directory = await makePostgresTempDirectory("fleet-");
function keep(name: string, text: string): string {
  const file = path.join(directory, name);
  const { uid, gid } = statSync(directory);
  writeFileSync(file, text, { mode: 0o600 });
  chownSync(file, uid, gid);
  return file;
}
const [authority, key] = [await newAuthority("fleet"), newKey()];
const cert = await certify({ name: "all", unit: "node", hosts: [host], days: 1 }, key, authority);
const files = { ca: keep("ca", authority.cert), cert: keep("cert", cert), key: keep("key", key) };
const postgres = await startPostgres({
  ssl: "on",
  ssl_cert_file: `'${files.cert}'`,
  ssl_key_file: `'${files.key}'`,
});
const gateways = new GatewayProcesses();
let pgbouncer: ChildProcess | undefined;

async function play(part: Part): Promise<[ChildProcess, number[]]> {
  const child = fork(new URL("./fleet-player.ts", import.meta.url), [JSON.stringify(part)]);
  return [child, (await once(child, "message", { signal: AbortSignal.timeout(60_000) }))[0]];
}
const tenantOf = (name: string, ports: number[]): Tenant => ({
  name,
  id: `the-id-${name}`,
  nodes: ports.map((grpcPort, at) => ({ id: nodeId(`n${at + 1}`), host, grpcPort })),
  databases: [{ name, inside: "postgres" }],
});
const loginOf = (port: number, database: string) => ({
  host,
  port,
  database,
  user: "trusted",
  password: "secret",
  ssl: { ca: authority.cert, host },
});
async function connect(port: number, database: string): Promise<pg.Client> {
  const client = new pg.Client(loginOf(port, database)).on("error", () => {});
  await client.connect();
  await client.query("select 1");
  return client;
}

function processorMs(pid: number): number {
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1]?.split(" ").slice(11) ?? [];
  return (Number(user) + Number(system)) * 10;
}

async function cost(title: string, pid: number, work = (): Promise<unknown> => sleep(seconds * 1000)) {
  const [beforeMs, sinceMs] = [processorMs(pid), performance.now()];
  await work();
  const [usedMs, tookMs] = [processorMs(pid) - beforeMs, performance.now() - sinceMs];
  const megabytes = Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) / 1024;
  say(
    title,
    (tookMs / 1000).toFixed(1),
    ((100 * usedMs) / tookMs).toFixed(1),
    Math.round(megabytes),
    readdirSync(`/proc/${pid}/fd`).length,
  );
}

/** On a fixed schedule: a stall counts for every query that it delays. */
async function paced(client: pg.Client, everyMs: number, offsetMs = 0): Promise<number[]> {
  const times: number[] = [];
  const sinceMs = performance.now();
  for (let dueMs = sinceMs + offsetMs; dueMs < sinceMs + seconds * 1000; dueMs += everyMs) {
    let fromMs = dueMs;
    if (dueMs > performance.now()) {
      await sleep(dueMs - performance.now());
      fromMs = performance.now();
    }
    if (performance.now() < sinceMs + 2 * seconds * 1000) {
      await client.query("select 1");
    }
    times.push(performance.now() - fromMs);
  }
  return times;
}

type Pooler = { readonly name: string; readonly pid: number; readonly port: number };
type Noise = Exclude<Part["kind"], "clusters">;
const costs = ["seconds", "% of a processor", "resident MB", "descriptors"];

/** Gives each active tenant a client. */
async function fill({ pid, port }: Pooler, idleMs: number): Promise<pg.Client[]> {
  await cost(`${registered} registered`, pid);
  const clients: pg.Client[] = [];
  const refusals: string[] = [];
  const firstMs: number[] = [];
  const left = names.slice(0, active).values();
  const logIn = async (): Promise<void> => {
    for (const name of left) {
      const sinceMs = performance.now();
      const attempt = () => connect(port, name).catch((error) => void refusals.push(error.code));
      clients.push(await poll(attempt, { what: `a login to ${name}`, timeoutMs: 180_000 }));
      firstMs.push(performance.now() - sinceMs);
    }
  };
  await cost(`opens ${active}, ${atOnce} at a time`, pid, () =>
    Promise.all(Array.from({ length: atOnce }, logIn)),
  );
  await cost(`${active} with an idle client`, pid, () => sleep(idleMs));
  await cost("each asks once a second", pid, () =>
    Promise.all(clients.map((each, at) => paced(each, 1000, (1000 * at) / active))),
  );
  process.stdout.write(
    `\nFrom connect to a tenant's first answer, p50 / p99: ${spread(firstMs)} ms. Load ${loadavg()[0]}.\n`,
  );
  if (refusals.length > 0) {
    process.stdout.write(`${refusals.length} logins were repeated, after ${[...new Set(refusals)]}.\n`);
  }
  return clients;
}

async function beside(kind: Noise | "nothing", { name, port }: Pooler): Promise<void> {
  const [quiet, direct] = [await connect(port, "quiet"), await connect(postgres.port, "postgres")];
  const [child] = kind === "nothing" ? [] : await play({ kind, client: loginOf(port, "t0") });
  const sinceMs = performance.now();
  const times = (await Promise.all([paced(quiet, 10), paced(direct, 10, 5)])).map(spread);
  child?.send("count");
  const [count] = child === undefined ? [0] : await once(child, "message");
  say(kind, name, Math.round((1000 * count) / (performance.now() - sinceMs)), ...times);
  child?.kill();
  await Promise.all([quiet.end(), direct.end()]);
}

async function startPgbouncer(playedPort: number): Promise<Pooler> {
  const [file, port] = [await findPgbouncer(), await freePort()];
  const verifier = await postgres.sql("select rolpassword from pg_authid where rolname = 'trusted'");
  const lines = [
    "[databases]",
    ...names.map((name) => `${name} = host=${host} port=${playedPort} dbname=postgres`),
    `quiet = host=${host} port=${postgres.port} dbname=postgres`,
    "[pgbouncer]",
    `listen_addr=${host}`,
    `listen_port=${port}`,
    "listen_backlog=4096",
    "unix_socket_dir=",
    "auth_type=scram-sha-256",
    `auth_file=${keep("users", `"trusted" "${verifier}"\n`)}`,
    "pool_mode=transaction",
    `max_client_conn=${active + 100}`,
    "client_tls_sslmode=require",
    `client_tls_cert_file=${files.cert}`,
    `client_tls_key_file=${files.key}`,
    "server_tls_sslmode=verify-ca",
    `server_tls_ca_file=${files.ca}`,
  ];
  pgbouncer = spawnPgbouncer(file, keep("pgbouncer.ini", `${lines.join("\n")}\n`));
  await reach(port);
  return { name: `PgBouncer ${await pgbouncerVersion(file)}`, pid: pgbouncer.pid as number, port };
}

async function reach(port: number): Promise<void> {
  const attempt = () => connect(port, "quiet").catch(() => undefined);
  await (await poll(attempt, { what: "the quiet tenant", timeoutMs: 60_000 })).end();
}

async function measure(): Promise<void> {
  await postgres.sql(`${fleetTablesSql("postgres")} create role trusted login password 'secret'`);
  const [, [playedPort = 0, ...ports]] = await play({ kind: "clusters", pgPort: postgres.port, files });
  const real = await playSidecar(leaderStatus("n1", { pgPort: postgres.port }), {
    credentials: serverCredentials(files),
  });
  gateways.configure({
    listen: { port: 0 },
    sidecars: [{ host, grpcPort: real.port }],
    sidecarTls: files,
    tls: { certFile: files.cert, keyFile: files.key, required: true },
    fleet: { keyFile: files.key, idleMs: 3_000 },
  });
  const gateway = { ...(await gateways.start()), name: "the gateway" };
  const { pid, port, lines } = gateway;
  head(gateway.name, ...costs);
  await postgres.sql(
    putTenantsSql([...names.map((name) => tenantOf(name, ports)), tenantOf("quiet", [real.port])]),
  );
  await cost("reads the map", pid, () => reach(port));
  // By default long enough for every lease to be renewed, and for every sidecar to report.
  const clients = await fill(gateway, 6_000 * seconds);
  const peer = await startPgbouncer(playedPort);
  head(peer.name, ...costs);
  clients.push(...(await fill(peer, 1_000 * seconds)));

  head(
    "the neighbour's 20 clients send",
    "through",
    "its answers/s",
    "quiet tenant, p50 / p99 ms",
    "without a pooler",
  );
  for (const kind of ["nothing", ...(values.noises.split(",").filter(Boolean) as Noise[])] as const) {
    await beside(kind, gateway);
    await beside(kind, peer);
  }
  // The control: with the highest weight, rounds hardly hold it back.
  await postgres.sql(putTenantsSql([{ ...tenantOf("t0", ports), limits: { weight: 100 } }]));
  await connect(port, "unknown, so the map is read").catch(() => {});
  await beside("new texts", { ...gateway, name: "the gateway, weight 100" });

  head(gateway.name, ...costs);
  await Promise.all(clients.map((each) => each.end()));
  await cost("lets go", pid, () =>
    poll(async () => readdirSync(`/proc/${pid}/fd`).length < 60 || undefined, {
      what: "closed tenants",
      timeoutMs: 90_000,
    }),
  );
  const troubles = lines.filter((line) => /"level":"?(warn|error|[45]0)/.test(line));
  process.stdout.write(
    `\n${availableParallelism()} processors, load ${loadavg()[0]}. Warnings of the gateway: ${troubles.length}.\n`,
  );
  process.stderr.write(troubles.slice(0, 3).join("\n"));
}

try {
  await Promise.race([measure(), once(process, "SIGINT"), once(process, "SIGTERM")]);
} finally {
  pgbouncer?.kill("SIGKILL");
  await gateways.end();
  await postgres.stop();
  rmSync(directory, { recursive: true });
}
process.exit(0);
