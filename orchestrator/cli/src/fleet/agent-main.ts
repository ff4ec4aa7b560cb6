/** The one service of a fleet's machine. It keeps the three shared processes running, and carries out orders. */
import { chownSync, existsSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { isDeepStrictEqual } from "node:util";
import {
  createLogger,
  type HttpRoute,
  keepHeapSmall,
  keepLogsBounded,
  killLeftover,
  postgresUser,
  Supervised,
  startGuardedHttp,
  takePidFile,
  writeDurable,
} from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import { hostNamed, hostPaths, hostPorts, loadHostConfig, nodesAt } from "@quorate/config/host-config.ts";
import type { z } from "zod";
import { letPostgresRead, writeJson } from "../cluster/files.ts";
import { pgbackrestProgram, postgresPrograms } from "../cluster/installation.ts";
import { gatewayMain } from "../cluster/programs.ts";
import { type Host, makeNode, removeNode } from "./host-nodes.ts";
import { type Order, orders } from "./orders.ts";

const dir = path.resolve(process.argv[2] ?? ".");
const paths = hostPaths(dir);
const config = loadHostConfig(dir);
const own = hostNamed(config.hosts, config.id);
const ports = hostPorts(own);
const owner = postgresUser();
const log = createLogger({ name: "agent", fields: { host: own.id } });
if (takePidFile(paths.pidFile("agent")) === undefined) {
  log.fatal(`another agent runs in ${dir}: stop it first`);
  process.exit(2);
}
process.umask(0o022); // Postgres's user must reach the nodes
const host: Host = {
  dir,
  binDir: await postgresPrograms(),
  pgbackrest: config.backup && (await pgbackrestProgram()),
};

/** Written once. From then on it belongs to the operator. */
function prepareGateway(): string {
  const [file, state] = [path.join(paths.gateway, "gateway.json"), path.join(paths.gateway, "state")];
  mkdirSync(state, { recursive: true });
  if (owner !== undefined) {
    chownSync(state, owner.uid, owner.gid);
  }
  letPostgresRead(path.dirname(paths.tls.ca), 0o710);
  for (const name of [...Object.values(paths.tls), paths.fleetKey, paths.mapPassword]) {
    letPostgresRead(name);
  }
  if (!existsSync(file)) {
    writeJson(file, {
      authentication: { user: "quorate_gateway", passwordFile: paths.mapPassword },
      runAs: owner?.name,
      zone: own.zone,
      listen: { host: own.address, port: ports.clients, readPort: ports.readers },
      metrics: { host: isLoopback(own.address) ? own.address : "127.0.0.1", port: ports.gatewayHttp },
      tls: { certFile: paths.tls.cert, keyFile: paths.tls.key, required: !isLoopback(own.address) },
      sidecarTls: paths.tls,
      sidecars: nodesAt(config.hosts, config.keeper).map((node) => ({
        host: node.host,
        grpcPort: node.ports.grpc,
      })),
      fleet: { keyFile: paths.fleetKey, mapFile: path.join(state, "map.json") },
    });
  }
  return file;
}

// For the children. With Node's four threads, four slow files would hold up the promises of all nodes.
process.env["UV_THREADPOOL_SIZE"] ??= "32";
const supervised = (name: string, ...args: string[]): Supervised =>
  new Supervised({ name, args, logFile: paths.log(name) }, { log, fatalCodes: new Set([2]) });
const sidecars = supervised(
  "sidecars",
  fileURLToPath(import.meta.resolve("@quorate/sidecar/shared/main.ts")),
  dir,
);
const orchestrators = supervised(
  "orchestrators",
  fileURLToPath(import.meta.resolve("@quorate/orchestrator/fleet/main.ts")),
  dir,
);
const gateway = supervised("gateway", gatewayMain, "--config", prepareGateway(), "--take-over");

async function configure({ config: next, cert }: Order<"configure">): Promise<void> {
  if (next.id !== own.id) {
    throw new Error(`this is the host ${own.id}, not ${next.id}`);
  }
  if (cert !== readFileSync(paths.tls.cert, "utf8")) {
    await writeDurable(paths.tls.cert, cert, { mode: 0o644 });
    gateway.hangUp();
  }
  if (!isDeepStrictEqual(next, loadHostConfig(dir))) {
    await writeDurable(paths.config, JSON.stringify(next, undefined, 2));
    orchestrators.hangUp();
  }
}

const turns = new Map<string, Promise<unknown>>();

/** Orders about one cluster take turns: the command that gave the first one may be gone. */
function route<T extends object>(schema: z.ZodType<T>, work: (order: T) => Promise<unknown>): HttpRoute {
  const answer = async (_known: boolean, body: string) => {
    const order = schema.parse(JSON.parse(body));
    const about = "cluster" in order ? String(order.cluster) : "";
    const done = Promise.allSettled([turns.get(about)]).then(() => work(order));
    turns.set(about, done);
    const said = await done.finally(() => turns.get(about) === done && turns.delete(about));
    return { type: "text/plain", body: String(said ?? "") };
  };
  return { posted: true, forOperators: true, answer };
}

mkdirSync(paths.served, { recursive: true });
mkdirSync(path.dirname(paths.log("agent")), { recursive: true });
for (const name of ["sidecars", "orchestrators"] as const) {
  await killLeftover(paths.pidFile(name), "", (pid) =>
    log.warn({ leftover: pid }, `replacing the last agent's ${name}`),
  );
}
keepHeapSmall();
const server = await startGuardedHttp({
  host: own.address,
  port: ports.agent,
  tls: paths.tls,
  routes: {
    "/hello": route(orders.hello, async () => undefined),
    "/make": route(orders.make, (order) => makeNode(host, order)),
    "/remove": route(orders.remove, ({ cluster }) => removeNode(host, cluster)),
    "/configure": route(orders.configure, configure),
  },
  onError: (error) => log.warn({ err: error }, "an order failed"),
});
for (const child of [sidecars, orchestrators, gateway]) {
  child.start();
}
keepLogsBounded(
  () => ["agent", "sidecars", "orchestrators", "gateway"].map(paths.log),
  (error) => log.warn({ err: error }, "a log can't be rotated"),
);

/** SIGUSR2: the whole fleet stops, so leaders don't hand over. */
async function stop(signal: NodeJS.Signals): Promise<void> {
  server.close();
  await Promise.all([gateway.stop(5_000), orchestrators.stop(5_000)]);
  await sidecars.stop(120_000, signal);
  process.exit(0);
}
for (const signal of ["SIGTERM", "SIGINT", "SIGUSR2"] as const) {
  process.on(signal, () => void stop(signal));
}
process.on("SIGHUP", () => undefined);
