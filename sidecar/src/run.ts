/** The sidecar's process, from its arguments to its exit code (sidecar/behaviour.md). */

import { parseArgs } from "node:util";
import { codeOf, messageOf } from "@quorate/common";
import { ConfigError } from "@quorate/config/config-file.ts";
import { checkNodeFormats } from "@quorate/config/node-formats.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { type NodeContext, openContext } from "./node-context.ts";
import { assembleParts, type NodeParts } from "./node-parts.ts";
import { listenGrpc, listenHttp } from "./node-servers.ts";
import { stopAsPlanned } from "./planned-stop.ts";
import type { ProcessHost } from "./process-host.ts";
import { checkUpgradeWindow } from "./upgrade-window.ts";

const usage = "usage: quorate sidecar --config FILE [--check]   (docs/settings.md describes the file)";

/** keep.sh, or the supervisor of a local cluster, starts the sidecar again. */
const exitToRestart = 75;

function readArguments(): { readonly file: string; readonly check: boolean } {
  try {
    const { values } = parseArgs({ options: { config: { type: "string" }, check: { type: "boolean" } } });
    if (values.config !== undefined) {
      return { file: values.config, check: values.check === true };
    }
  } catch (error) {
    throw new ConfigError(`${messageOf(error)}\n${usage}`);
  }
  throw new ConfigError(usage);
}

/** Starts the sidecar of one node, and returns when the node is served. */
export async function serveNode(file: string, processHost: ProcessHost): Promise<void> {
  const context = await openContext(file, processHost);
  const { config, logger } = context;
  const controls = { restart: () => end("restart"), shutdown: new AbortController() };
  const parts = await assembleParts(context, controls);
  const { node, twin, list } = parts;
  const grpc = await listenGrpc(context, parts, controls);
  const http = await listenHttp(context, parts);
  logger.info({ ports: config.ports, term: node.promise?.term ?? 0 }, "the sidecar runs");

  const stop = async (why: string): Promise<void> => {
    logger.info({ why }, "stopping");
    await stopNode(context, parts, controls.shutdown, why);
    // Watchers see Postgres stop before their streams end.
    node.watchers.end();
    await grpc.stop();
    http.close();
    logger.info("stopped");
    await context.flush();
    if (!processHost.isShared) {
      context.unlock();
    }
    processHost.exit(why === "restart" ? exitToRestart : 0);
  };
  let stopping: Promise<void> | undefined;
  const end = (why: string): void => {
    stopping ??= stop(why).catch((error: unknown) => {
      logger.fatal({ err: error }, "could not stop cleanly");
      processHost.exit(1);
    });
  };
  processHost.serves(end, logger);

  await twin.start().catch((error: unknown) => logger.error({ err: error }, "the twin can't be started"));
  if (twin.hasRetired) {
    // Only the gateway of the old node is still needed. It sends the clients to the twin.
    parts.membership.end();
    return parts.pooler?.start();
  }
  // A machine that was removed from its cluster must find that out before its Postgres starts.
  await parts.removalWatch.atStart();
  if (stopping === undefined) {
    await node.begin();
  }
  if (stopping === undefined) {
    await list.start(node.sleep);
  }
}

/** Ends the parts, and stops Postgres unless it is to outlive this sidecar. `why` is a signal's name, or "restart". */
async function stopNode(
  { config }: NodeContext,
  { node, status, postgres, recordStore, twin, list, drain, pooler }: NodeParts,
  shutdown: AbortController,
  why: string,
): Promise<void> {
  const leavesPostgres = why === "restart" || config.onTerminate === "leave";
  const alone = why !== "SIGUSR2";
  let pausesLong = false;
  if (!leavesPostgres && alone) {
    node.supervisor.startNoMore();
    pausesLong = await drain.run(status, postgres);
    pooler?.expectStop();
  }
  const partsEnded = list.end(why === "restart" ? "restart" : "stop");
  const twinStopped = leavesPostgres || twin.stop(why === "SIGUSR2" ? why : "SIGTERM");
  if (leavesPostgres || twin.hasRetired) {
    shutdown.abort();
    await partsEnded;
    await node.end("leave");
  } else {
    // A leader hands over while the parts end.
    await stopAsPlanned(node, recordStore.peers, { alone, pausesLong, clientsGone: partsEnded, shutdown });
  }
  await twinStopped;
  list.close();
}

const ownProcess: ProcessHost = {
  isShared: false,
  atEnd: () => undefined,
  exit: (code) => process.exit(code),
  serves(end, logger) {
    // SIGUSR2: the whole cluster stops, so a leader doesn't hand over.
    for (const signal of ["SIGTERM", "SIGINT", "SIGUSR2"] as const) {
      process.on(signal, () => end(signal));
    }
    process.on("SIGHUP", () => undefined); // a closed terminal is no reason to stop
    process.on("uncaughtException", (error) => {
      logger.fatal({ err: error }, "the sidecar ends; Postgres continues");
      process.exit(1);
    });
  },
};

/** Ends the process if something is wrong. Otherwise the process runs until a signal. */
export async function runSidecar(): Promise<void> {
  try {
    const { file, check } = readArguments();
    if (check) {
      const config = loadSidecarConfig(file);
      checkNodeFormats(config.dir);
      // A running sidecar, also one of an earlier release, asks this before it lets itself be replaced.
      if (process.env["QUORATE_SUPERVISED"] !== undefined) {
        await checkUpgradeWindow(file, config);
      }
      process.exit(0);
    }
    await serveNode(file, ownProcess);
  } catch (error) {
    const isConfig =
      error instanceof ConfigError || ["bad_config", "newer_format"].includes(codeOf(error) ?? "");
    process.stderr.write(`quorate sidecar: ${messageOf(error)}\n`);
    if (!isConfig && error instanceof Error) {
      process.stderr.write(`${error.stack}\n`);
    }
    process.exit(isConfig ? 2 : 1);
  }
}
