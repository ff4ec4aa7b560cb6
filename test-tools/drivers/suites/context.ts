/** A server of its own for each run of a suite, and the gateway in front of it if it is judged. */
import { existsSync, rmSync } from "node:fs";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { createLogger, freePort, makePostgresTempDirectory, runAsPostgres } from "@quorate/common";
import { parseConfig, startGateway } from "@quorate/gateway";
import { startPostgres, type TestPostgres } from "@quorate/lab/servers/plain.ts";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { startLoadedServer } from "../../../scripts/lib/postgres/loaded.ts";
import type { Known, Results } from "./verdict.ts";

export type Way = "direct" | "through";

/** For one run of a long suite. Its tests have limits of their own, so this one only ends a runner that hangs. */
export const suiteTimeoutMs = 7_200_000;

type Server = Pick<TestPostgres, "build" | "port" | "socket" | "sql" | "stop">;

export type Target = {
  readonly postgres: Server;
  /** Where the suite connects to. */
  readonly port: number;
  readonly way: Way;
};

/** A new database for one run of a library's suite. */
export type Database = {
  readonly port: number;
  /** Clients must not even ask for encryption there. */
  readonly isRecorded?: boolean;
  /** As the superuser. */
  sql(text: string): Promise<void>;
};

export type Given = {
  /** A directory with checkouts. */
  readonly sources?: string;
  /** A directory for what was made ready, to be used again. */
  readonly keep?: string;
  readonly variants?: string;
  /** Which part of a library's suite runs, and the seed that has divided it (parts.ts). */
  readonly part?: string;
  readonly seed?: string;
  /** How many shards to start. */
  readonly shards?: string;
  /** The directory of shards that run already. */
  readonly cluster?: string;
};

export type Suite = {
  readonly title: string;
  readonly known: readonly Known[];
  /** Suites with the same name here compare with the same direct run. */
  readonly directRun?: string;
  /** A test may fail because shards refuse one of its statements. */
  readonly mayBeRefused?: boolean;
  /** Why it can't be run here, or undefined; may fetch what it needs. */
  prepare?(given: Given): Promise<string | undefined>;
  /** `tests`: these only; empty: all. */
  run(way: Way, tests: readonly string[]): Promise<Results>;
};

/** A directory in which `make` has done its work: a temporary one for both runs, or one that stays. */
export async function madeReady(
  name: string,
  keep: string | undefined,
  make: (directory: string) => Promise<void>,
): Promise<string> {
  if (keep === undefined) {
    const directory = await mkdtemp(path.join(tmpdir(), `gateway-${name}-`));
    process.once("exit", () => rmSync(directory, { recursive: true, force: true }));
    await make(directory);
    return directory;
  }
  const directory = path.resolve(keep, name);
  const ready = path.join(directory, "ready");
  if (!existsSync(ready)) {
    await rm(directory, { recursive: true, force: true });
    await mkdir(directory, { recursive: true });
    await make(directory);
    await writeFile(ready, "");
  }
  return directory;
}

/** Rules for connections over TCP. They take effect when the configuration is read again. */
export async function admit(postgres: Server, lines: readonly string[]): Promise<void> {
  const file = await postgres.sql("show hba_file");
  const values = ["local all all trust", ...lines].map((line) => `('${line}')`).join(",");
  await postgres.sql(`copy (values ${values}) to '${file}'`);
}

/** server.crt and server.key, which both the server and the gateway can show. */
export async function makeCertificate(directory: string): Promise<{ certFile: string; keyFile: string }> {
  const [certFile, keyFile] = [path.join(directory, "server.crt"), path.join(directory, "server.key")];
  const args = ["req", "-new", "-x509", "-days", "2", "-nodes", "-subj", "/CN=localhost"];
  await runAsPostgres("openssl", [...args, "-keyout", keyFile, "-out", certFile], { timeoutMs: 60_000 });
  return { certFile, keyFile };
}

type Options = { readonly poolSize?: number; readonly gateway?: Record<string, unknown> };

/** `servers` is the part of the gateway's configuration that names them. */
export async function withGatewayTo<T>(
  servers: Record<string, unknown>,
  work: (port: number) => Promise<T>,
  options: Options = {},
): Promise<T> {
  const config = parseConfig({
    listen: { host: "127.0.0.1", port: 0 },
    ...servers,
    authentication: { method: "trust" },
    log: { level: "warn" },
    workers: 1,
    pool: { size: options.poolSize ?? 40 },
    transport: process.env["GATEWAY_TRANSPORT"] ?? "native",
    ...options.gateway,
  });
  const gateway = await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
  try {
    return await work(gateway.port);
  } finally {
    await gateway.close();
  }
}

function withGateway<T>(
  way: Way,
  postgres: Server,
  host: string,
  work: (target: Target) => Promise<T>,
  options: Options,
): Promise<T> {
  const onPort = (port: number) => work({ postgres, way, port });
  return way === "direct"
    ? onPort(postgres.port)
    : withGatewayTo({ server: { host, port: postgres.port } }, onPort, options);
}

export async function databaseOn({ postgres, port }: Target, name: string): Promise<Database> {
  await (name !== "postgres" && postgres.sql(`create database ${name}`));
  return { port, sql: async (text) => void (await postgres.sql(text, name)) };
}

/** PostgreSQL without the extension; nobody needs a password. */
export async function withTarget<T>(
  way: Way,
  settings: Record<string, string | number>,
  work: (target: Target) => Promise<T>,
  options: Options = {},
): Promise<T> {
  const postgres = await startPostgres(settings);
  try {
    return await withGateway(way, postgres, "127.0.0.1", work, options);
  } finally {
    await postgres.stop();
  }
}

/** Of `postgres`, in a server with the extension. */
export const password = "judge";

/** As a node has it: with the extension in each database, TLS and passwords. */
async function startNode(certificate: { certFile: string; keyFile: string }): Promise<Server> {
  const build = await ensurePostgres({ flavour: "quorate" });
  const port = await freePort();
  const settings = `listen_addresses = '127.0.0.1'
max_connections = 200
ssl = on
ssl_cert_file = '${certificate.certFile}'
ssl_key_file = '${certificate.keyFile}'
`;
  const server = await startLoadedServer(build, { port, settings });
  const socket = server.env.PGHOST;
  const options = ["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-h", socket, "-p", String(port)];
  const postgres: Server = {
    build,
    port,
    socket,
    async sql(text, database = "postgres") {
      const args = [...options, "-U", "postgres", "-d", database];
      const { stdout } = await runAsPostgres(path.join(build.bin, "psql"), args, {
        timeoutMs: 60_000,
        input: text,
      });
      return stdout.trim();
    },
    stop: () => server.dispose(),
  };
  for (const database of ["template1", "postgres"]) {
    await postgres.sql("create extension quorate", database);
  }
  await postgres.sql(`alter role postgres password '${password}'`);
  await admit(
    postgres,
    ["all", "replication"].map((what) => `host ${what} all 127.0.0.1/32 scram-sha-256`),
  );
  await postgres.sql("select pg_reload_conf()");
  return postgres;
}

/** PostgreSQL with the extension, and the gateway as it is beside a node. Both want passwords, and offer TLS. */
export async function withNode<T>(
  way: Way,
  work: (target: Target) => Promise<T>,
  options: Options = {},
): Promise<T> {
  const directory = await makePostgresTempDirectory("gateway-judge-");
  try {
    const certificate = await makeCertificate(directory);
    const postgres = await startNode(certificate);
    try {
      const gateway = { authentication: { method: "scram" }, tls: certificate, ...options.gateway };
      return await withGateway(way, postgres, postgres.socket, work, { ...options, gateway });
    } finally {
      await postgres.stop();
    }
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}
