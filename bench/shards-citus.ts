/** The peer of the part "mix" of bench/shards.ts: a coordinator and two workers of a Citus that is installed elsewhere. */
import { once } from "node:events";
import { existsSync, readFileSync, rmSync } from "node:fs";
import path from "node:path";
import {
  certify,
  cleanEnvironment,
  freePorts,
  makePostgresTempDirectory,
  newAuthority,
  newKey,
  poll,
  run,
  runAsPostgres,
  spawnAsPostgres,
  writeAsOwnerOf,
} from "@quorate/common";
import { initdbLocale } from "@quorate/config/locale.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { treeMicroseconds } from "./lib/usage.ts";
import type { Target } from "./shards-site.ts";

const host = "127.0.0.1";

/** Throws unless this directory has the programs of a PostgreSQL in which Citus is installed. */
export async function checkCitus(bin: string): Promise<void> {
  const pgConfig = path.join(bin, "pg_config");
  if (!existsSync(pgConfig)) {
    throw new Error(`${bin} has no pg_config. Give --citus the directory of PostgreSQL's programs.`);
  }
  const share = (await run(pgConfig, ["--sharedir"])).stdout.trim();
  if (!existsSync(path.join(share, "extension", "citus.control"))) {
    throw new Error(`Citus is not installed in the PostgreSQL of ${bin}.`);
  }
}

/** Each table gets two shards, and tables with the same key are on the same worker. */
export const distributing = (keys: Readonly<Record<string, string>>): string =>
  `SET citus.shard_count = 2;
SELECT ${Object.entries(keys).map(([table, key]) => `create_distributed_table('${table}', '${key}')`)};\n`;

const ask = (port: number, database: string, sql: string) =>
  withClient({ host, port, user: "postgres", database }, (client) => client.query(sql));

/** Returns the process id of its postmaster. `dir` has the certificate. */
async function startServer(test: Teardown, bin: string, dir: string, port: number): Promise<number> {
  const [data, log] = [path.join(dir, String(port)), path.join(dir, `${port}.log`)];
  const initdb = ["-D", data, "-U", "postgres", "--auth=trust", "--encoding=UTF8", "--no-sync"];
  await runAsPostgres(path.join(bin, "initdb"), [...initdb, ...initdbLocale()], { timeoutMs: 120_000 });
  const settings = {
    port,
    listen_addresses: host,
    unix_socket_directories: "",
    shared_preload_libraries: "citus",
    ssl: "on",
    ssl_cert_file: path.join(dir, "cert.pem"),
    ssl_key_file: path.join(dir, "key.pem"),
    logging_collector: "on",
    log_directory: dir,
    log_filename: path.basename(log),
    "citus.node_conninfo": "sslmode=require",
    "citus.local_hostname": host,
    "citus.enable_statistics_collection": "off",
  };
  const args = Object.entries(settings).flatMap(([name, value]) => ["-c", `${name}=${value}`]);
  const child = spawnAsPostgres(path.join(bin, "postgres"), ["-D", data, ...args], {
    cwd: dir,
    env: cleanEnvironment(),
    stdio: ["ignore", "ignore", "pipe"],
  });
  let said = "";
  child.stderr?.on("data", (text: Buffer) => {
    said += text.toString();
  });
  const ended = once(child, "exit");
  test.teardown(async () => {
    child.kill("SIGINT");
    await ended;
  });
  const answers = async () => child.exitCode !== null || ask(port, "postgres", "SELECT").catch(() => false);
  await poll(answers, { what: "a server of Citus to answer", timeoutMs: 60_000, intervalMs: 100 });
  if (child.exitCode !== null) {
    throw new Error(
      `a server of Citus has ended: ${said}${existsSync(log) ? readFileSync(log, "utf8") : ""}`,
    );
  }
  await ask(port, "postgres", "CREATE ROLE app LOGIN");
  await ask(port, "postgres", "CREATE DATABASE app OWNER app");
  await ask(port, "app", "CREATE EXTENSION citus");
  return child.pid as number;
}

/** Clients and the coordinator use TLS, and there is no pooler. The coordinator's processor time counts as the gateway's. */
export async function startCitus(test: Teardown, bin: string): Promise<Target & { version: string }> {
  console.error("starting Citus");
  const dir = await makePostgresTempDirectory("quorate-citus-");
  test.teardown(() => rmSync(dir, { recursive: true }));
  const [authority, key] = [await newAuthority("peer"), newKey()];
  const cert = await certify({ name: "peer", unit: "node", hosts: [host], days: 2 }, key, authority);
  writeAsOwnerOf(dir, path.join(dir, "key.pem"), key, 0o600);
  writeAsOwnerOf(dir, path.join(dir, "cert.pem"), cert);
  const [coordinator = 0, ...workers] = await freePorts(3);
  const pids: number[] = [];
  for (const port of [coordinator, ...workers]) {
    pids.push(await startServer(test, bin, dir, port));
  }
  await ask(coordinator, "app", `SELECT citus_set_coordinator_host('${host}', ${coordinator})`);
  for (const port of workers) {
    await ask(coordinator, "app", `SELECT citus_add_node('${host}', ${port})`);
  }
  const { rows } = await ask(
    coordinator,
    "app",
    "SELECT 'Citus ' || current_setting('citus.version') || ' on PostgreSQL ' || current_setting('server_version') AS version",
  );
  return {
    url: `postgresql://app@${host}:${coordinator}/app?sslmode=require`,
    bin,
    used: () => [treeMicroseconds(pids.slice(0, 1)), treeMicroseconds(pids)],
    version: rows[0].version,
  };
}
