/** The one service of a fleet's machine. It keeps the three shared processes running, and carries out orders. */

import { randomUUID, X509Certificate } from "node:crypto";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { isDeepStrictEqual } from "node:util";
import {
  ChildRunner,
  createLogger,
  formats,
  type HttpRoute,
  installedRelease,
  keepHeapSmall,
  keepLogsBounded,
  killLeftover,
  livePid,
  messageOf,
  readToEdit,
  run,
  runningRelease,
  startGuardedHttp,
  takePidFile,
  writeDurable,
} from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import {
  type HostConfig,
  hostNamed,
  hostPaths,
  hostPorts,
  leaveRootOn,
  loadHostConfig,
  nextHostConfig,
  nodesAt,
} from "@quorate/config/host-config.ts";
import { unnamedMajor } from "@quorate/config/majors.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { letPostgresRead, writeJson } from "@quorate/control/providers/local/files.ts";
import { gatewayMain } from "@quorate/control/providers/local/programs.ts";
import { linesTo, reportByDefault, warn } from "@quorate/control/report.ts";
import { pgbackrestProgram, postgresPrograms } from "@quorate/control/upgrades/installation.ts";
import { whyNotBesideHosts } from "@quorate/proto/peer-releases.ts";
import type { z } from "zod";
import { digestOf } from "./digest.ts";
import { takeKeys } from "./host-bucket.ts";
import { keptData, purgeKept } from "./host-kept.ts";
import { type Host, inventoryOf, makeNode, rehearse, removeNode, servedOn, sleepOn } from "./host-nodes.ts";
import { givePrograms } from "./host-programs.ts";
import { editionOf, followsFrom, outOfDateAdvice } from "./lineage.ts";
import { type Greeting, type Order, orders } from "./orders.ts";

reportByDefault(linesTo(console));

const dir = path.resolve(process.argv[2] ?? ".");
const paths = hostPaths(dir);
const config = loadHostConfig(dir);
const refusal = await whyNotBesideHosts(dir);
if (refusal !== undefined) {
  console.error(`quorate agent: ${refusal}`);
  process.exit(2);
}
if (process.argv.includes("--check")) {
  process.exit(0);
}
// Root builds what is missing, because the host's user can't write to root's cache.
let host: Host = {
  dir,
  binDir: await postgresPrograms(unnamedMajor),
  pgbackrest: config.backup && (await pgbackrestProgram()),
};
if (config.major !== undefined) {
  // The host must serve its present nodes even without these programs. An order that needs them names the remedy.
  await postgresPrograms(config.major).catch((error: unknown) => warn(messageOf(error)));
}
leaveRootOn(dir);
const own = hostNamed(config.hosts, config.id);
const ports = hostPorts(own);
const log = createLogger({ name: "agent", fields: { host: own.id } });
if (takePidFile(paths.pidFile("agent")) === undefined) {
  log.fatal(`another agent runs in ${dir}: stop it first`);
  process.exit(2);
}

/** Written once. From then on it belongs to the operator, except for `sidecars`. */
function prepareGateway({ hosts, keeper, domain }: HostConfig): string {
  const [file, state] = [path.join(paths.gateway, "gateway.json"), path.join(paths.gateway, "state")];
  mkdirSync(state, { recursive: true });
  const registerNodes = nodesAt(hosts, keeper).map((node) => ({
    host: node.host,
    grpcPort: node.ports.grpc,
  }));
  if (existsSync(file)) {
    try {
      const written = readToEdit<{ sidecars?: unknown }>(formats.gatewayConfig, file);
      if (!isDeepStrictEqual(written.sidecars, registerNodes)) {
        writeJson(file, { ...written, sidecars: registerNodes });
      }
    } catch (error) {
      log.error({ err: error, file }, "the gateway's configuration can't be kept up to date: correct it");
    }
  } else {
    writeJson(file, {
      authentication: { user: "quorate_gateway", passwordFile: paths.mapPassword },
      admin: { users: ["console"] },
      zone: own.zone,
      listen: { host: own.address, port: ports.clients, readPort: ports.readers },
      metrics: { host: own.address, port: ports.gatewayHttp },
      tls: { certFile: paths.tls.cert, keyFile: paths.tls.key, required: !isLoopback(own.address) },
      sidecarTls: paths.tls,
      sidecars: registerNodes,
      fleet: { domain, keyFile: paths.fleetKey, mapFile: path.join(state, "map.json") },
    });
  }
  return file;
}

// For the children. With Node's four threads, four slow files would hold up the promises of all nodes.
process.env["UV_THREADPOOL_SIZE"] ??= "32";
const supervised = (name: string, ...args: string[]): ChildRunner =>
  new ChildRunner({ name, args, logFile: paths.log(name) }, { log, fatalCodes: new Set([2]) });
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
const gateway = supervised("gateway", gatewayMain, "--config", prepareGateway(config), "--take-over");

/** When the oldest write of host.json began that has failed or hangs. */
let unwrittenSinceMs = Infinity;
const writeMs = 5_000;

async function configure({ config: next, earlier, cert, key }: Order<"configure">): Promise<void> {
  if (next.id !== own.id) {
    throw new Error(`this is the host ${own.id}, not ${next.id}`);
  }
  const before = loadHostConfig(dir);
  const hasMoved = !isDeepStrictEqual([next.hosts, next.keeper], [before.hosts, before.keeper]);
  if (!followsFrom({ ...next, earlier }, editionOf(before), servedOn(host).length === 0)) {
    throw new Error(outOfDateAdvice);
  }
  if (
    servedOn(host).length > 0 &&
    ![next.backup, ...(next.formerBackups ?? [])].some((each) =>
      isDeepStrictEqual(each?.["repository"], before.backup?.["repository"]),
    )
  ) {
    throw new Error("its nodes have their backups in another place: give --backup as it was");
  }
  // An operator's directory that was made again from fleet.json has new keys.
  if (key !== readFileSync(paths.tls.key, "utf8")) {
    await writeDurable(paths.tls.key, key);
    letPostgresRead(paths.tls.key);
  }
  if (cert !== readFileSync(paths.tls.cert, "utf8")) {
    await writeDurable(paths.tls.cert, cert, { mode: 0o644 });
    gateway.hangUp();
  }
  // Also if it is the same: so the commands learn of a full disk before they put nodes here.
  unwrittenSinceMs = Math.min(unwrittenSinceMs, performance.now());
  await writeDurable(paths.config, JSON.stringify(nextHostConfig(before, next), undefined, 2));
  unwrittenSinceMs = Infinity;
  if (hasMoved) {
    orchestrators.hangUp();
    prepareGateway(next);
    if (next.keeperRepository === before.keeperRepository) {
      gateway.hangUp();
    } else {
      gateway.succeed(); // another cluster needs another process
    }
  }
}

const thisRun = randomUUID();

function greeting(): Greeting {
  const started = [
    [sidecars, livePid(paths.pidFile("sidecars"))],
    [orchestrators, livePid(paths.pidFile("orchestrators"))],
    [gateway, livePid(path.join(paths.gateway, "gateway.pid"), "--take-over")],
  ] as const;
  return {
    run: thisRun,
    running: runningRelease,
    installed: installedRelease(),
    isReady: started.every(([child, pid]) => pid !== undefined && child.pid === pid),
    certificateEndsAtMs: new X509Certificate(readFileSync(paths.tls.cert)).validToDate.getTime(),
    edition: editionOf(loadHostConfig(dir)),
    cannotWrite: performance.now() - unwrittenSinceMs > writeMs,
    keptOld,
    served: servedOn(host),
  };
}

/** Not without its native addon. Such a gateway would keep the ports from the next one. */
const canBeTakenOver = (): boolean => existsSync(path.join(paths.gateway, "gateway.sock"));

/** keep.sh starts the agent again. */
const exitToRestart = 75;

/** Every Postgres continues. So does the gateway, until the next agent's gateway takes its clients over. */
async function restart({ dryRun }: Order<"restart">): Promise<void> {
  if (dryRun) {
    // The installed release must load, and accept the configuration.
    for (const args of [process.argv.slice(1), sidecars.spec.args, gateway.spec.args]) {
      await run(process.execPath, [...args, "--check"], { timeoutMs: 60_000 });
    }
    return;
  }
  await Promise.allSettled([...turns].flatMap(([about, done]) => (about === "" ? [] : done)));
  const stopping = [orchestrators.stop(5_000), sidecars.stop(30_000, "SIGHUP")];
  void Promise.all([...stopping, canBeTakenOver() || gateway.stop(5_000)]).then(() =>
    process.exit(exitToRestart),
  );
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
const keptOld = await givePrograms(host, log);
keepHeapSmall();
const server = await startGuardedHttp({
  host: own.address,
  port: ports.agent,
  tls: paths.tls,
  routes: {
    "/hello": {
      posted: true,
      forOperators: true,
      answer: () => ({ type: "application/json", body: JSON.stringify(greeting()) }),
    },
    "/sleep": {
      posted: true,
      forOperators: true,
      answer: () => ({ type: "application/json", body: JSON.stringify(sleepOn(host)) }),
    },
    "/inventory": route(orders.inventory, async () => JSON.stringify(inventoryOf(host))),
    "/digest": route(orders.digest, ({ cluster }) => digestOf(loadSidecarConfig(paths.nodeConfig(cluster)))),
    "/bucket": route(orders.bucket, async (order) => {
      // The fleet may have had no backups when this agent started.
      host = { ...host, pgbackrest: host.pgbackrest ?? (await pgbackrestProgram()) };
      if (await takeKeys(host, order)) {
        sidecars.hangUp(); // they start again, and every Postgres continues
      }
    }),
    "/tended": route(orders.tended, () => writeDurable(paths.tended, "")),
    "/restart": route(orders.restart, restart),
    "/make": route(orders.make, (order) => makeNode(host, order)),
    "/rehearse": route(orders.rehearse, (order) => rehearse(host, order)),
    "/remove": route(orders.remove, (order) => removeNode(host, order)),
    "/kept": route(orders.kept, async ({ cluster }) => keptData(dir, cluster)),
    "/purge": route(orders.purge, ({ cluster }) => purgeKept(dir, cluster)),
    "/configure": route(orders.configure, configure),
  },
  onError: (error) => log.warn({ err: error }, "an order failed"),
});
if (!canBeTakenOver()) {
  await killLeftover(path.join(paths.gateway, "gateway.pid"), "--take-over", (pid) =>
    log.warn({ leftover: pid }, "replacing the last agent's gateway"),
  );
}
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
