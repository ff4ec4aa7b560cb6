/** `quorate-gateway --config gateway.json`, or `--server host:port` for a try. */
import { watchFile } from "node:fs";
import { flushCompileCache } from "node:module";
import path from "node:path";
import {
  createLogger,
  formats,
  keepHeapSmall,
  type Logger,
  messageOf,
  readToEdit,
  splitHostPort,
  usePeerAddresses,
} from "@quorate/common";
import { Command } from "commander";
import { type Config, ConfigError, parseConfig } from "./config/config.ts";
import { readFiles } from "./config/config-files.ts";
import { answerParent } from "./parent.ts";
import { PidFile } from "./pid-file.ts";
import { becomeUser, startFromReadableCopy } from "./run-as.ts";
import { startGateway } from "./start.ts";
import { TakeoverSocket } from "./takeover/takeover-socket.ts";
import { buildNative } from "./transport/native-build.ts";

const program = new Command("quorate-gateway")
  .description("pools connections to a cluster, and finds its leader")
  .option("--config <file>", "configuration (JSON)")
  .option("--server <host:port>", "use this one server")
  .option("--port <port>", "port to listen on")
  .option("--authentication <method>", "scram or trust")
  .option("--pool-size <count>", "server connections per database and user")
  .option("--take-over", "replace the running gateway: take over its ports and clients")
  .option("--watch", "read the configuration and the certificate again when their files change")
  .option("--check", "check the configuration and exit")
  .parse();

const given = program.opts<{
  config?: string;
  server?: string;
  port?: string;
  authentication?: string;
  poolSize?: string;
  takeOver?: boolean;
  watch?: boolean;
  check?: boolean;
}>();

function readConfigFile(file: string): Record<string, unknown> & { listen?: object } {
  try {
    return readToEdit(formats.gatewayConfig, file);
  } catch (error) {
    throw new ConfigError(`could not read ${file}: ${messageOf(error)}`);
  }
}

const directory = given.config === undefined ? process.cwd() : path.dirname(path.resolve(given.config));

function readConfig(): Config {
  // biome-ignore lint/suspicious/noExplicitAny: parseConfig checks what comes out
  const raw: any = given.config === undefined ? {} : readConfigFile(given.config);
  if (given.server !== undefined) {
    raw.server = splitHostPort(given.server);
  }
  if (given.port !== undefined) {
    raw.listen = { ...raw.listen, port: Number(given.port) };
  }
  if (given.authentication !== undefined) {
    raw.authentication = { ...raw.authentication, method: given.authentication };
  }
  if (given.poolSize !== undefined) {
    raw.pool = { ...raw.pool, size: Number(given.poolSize) };
  }
  return parseConfig(raw, directory);
}

/** Exit code 2: only a human can change it, a restart can't. */
function orExit<T>(what: () => T, log?: Logger): T {
  try {
    return what();
  } catch (error) {
    // Under a supervisor, standard error may not reach the log.
    log?.error({ error }, "could not start");
    process.stderr.write(`quorate-gateway: ${messageOf(error)}\n`);
    process.exit(error instanceof ConfigError ? 2 : 1);
  }
}

const config = orExit(readConfig);
if (given.check) {
  orExit(() => readFiles(config));
  process.stdout.write(`the configuration can be used: ${given.config ?? "it is all on the command line"}\n`);
  process.exit(0);
}
if (config.runAs !== undefined) {
  startFromReadableCopy(config.runAs);
}
const log = createLogger({
  name: "gateway",
  level: config.log.level,
  ...(config.log.file ? { file: config.log.file } : {}),
});
process.on("uncaughtExceptionMonitor", (error) =>
  log.error({ error }, "an unexpected error ends the gateway"),
);

let asked = 0;
/** The first time clients may finish their transactions, the second time they have to go. */
const shutdown = (): void => {
  asked++;
  if (asked === 2) {
    log.info("ending the clients that are left");
    gateway.hurry();
    return;
  }
  if (asked > 2) {
    process.exit(1);
  }
  log.info("draining");
  gateway.drain().then(
    () => {
      pidFile?.remove();
      process.exit(0);
    },
    (error: unknown) => {
      log.error({ error }, "could not drain");
      process.exit(1);
    },
  );
};

const pidFile =
  given.config === undefined || given.watch === true
    ? undefined
    : new PidFile(path.join(directory, "gateway.pid"), log);

/** Beside the configuration, and opened before root is given up, for the same reason. */
const takeoverSocket =
  given.config === undefined
    ? undefined
    : orExit(() => {
        const file = `${path.join(directory, path.parse(given.config as string).name)}.sock`;
        return TakeoverSocket.open({ file, takeOver: given.takeOver === true, log });
      }, log);

// Now, not at the exit: by then it may have no right to write there.
flushCompileCache();

const { runAs, transport } = config;
if (runAs !== undefined) {
  if (transport !== "net") {
    buildNative(); // its directory may be root's
  }
  orExit(() => becomeUser(runAs), log);
}

usePeerAddresses(
  given.config && `${path.join(directory, path.parse(given.config).name)}.addresses.json`,
  "write",
);
keepHeapSmall();
const starting = startGateway({
  config,
  log,
  readConfig,
  shutdown,
  takeoverSocket,
  replaced: () => process.exit(0),
}).catch((error: unknown) =>
  orExit(() => {
    throw error;
  }, log),
);
// Also while it starts: without a handler, a signal to read the configuration again would end it.
process.on("SIGHUP", () => void starting.then((started) => started.reload()));
const gateway = await starting;
if (given.watch === true) {
  for (const file of [
    given.config,
    config.tls?.certFile,
    config.tls?.keyFile,
    config.rest?.jwtSecretFile,
  ].flatMap((each) => each ?? [])) {
    // By polling: Kubernetes swaps a link to the directory, of which inotify says nothing.
    watchFile(file, { interval: 500, persistent: false }, () => void gateway.reload());
  }
  void gateway.reload(); // they may have changed during the start
}
const { passwordFile } = config.authentication;
// A sidecar tells its own gateway when the password has changed.
if (passwordFile !== undefined && config.home === undefined) {
  watchFile(passwordFile, { interval: 1_000, persistent: false }, () => void gateway.reload());
}
pidFile?.write();
answerParent(gateway, takeoverSocket !== undefined, () => process.exit(0));
process.on("SIGTERM", shutdown);
process.on("SIGINT", shutdown);
log.info({ port: gateway.port }, "listening");
