/** The materializer's process. The sidecar of a leader starts it while workflows are unfinished; it ends with that sidecar. */
import { setMaxListeners } from "node:events";
import { flushCompileCache } from "node:module";
import { json } from "node:stream/consumers";
import { parseArgs } from "node:util";
import {
  createLogger,
  formats,
  giveUpRoot,
  messageOf,
  postgresUser,
  readStored,
  usePeerAddresses,
} from "@quorate/common";
import { clusterRecordSchema } from "@quorate/config/cluster-record.ts";
import { openImportSecret } from "@quorate/config/import-secrets.ts";
import { importSpecSchema } from "@quorate/config/import-spec.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ExitNotice } from "@quorate/proto/tables/workflow-records.ts";
import { checkImport } from "./import/check.ts";
import { leaderServer, shardServers } from "./leaders.ts";
import { moverOf } from "./movers.ts";
import type { Workflow } from "./records.ts";
import type { Server } from "./server.ts";
import { shardNodes } from "./shard-nodes.ts";
import { runWorkflows } from "./workflows.ts";

function tellEnd(error: unknown): void {
  process.send?.({ endsFor: messageOf(error).slice(0, 1_000) } satisfies ExitNotice, () => undefined);
}
process.on("uncaughtExceptionMonitor", tellEnd);

const { values } = parseArgs({
  options: { config: { type: "string", default: "" }, "check-import": { type: "boolean" } },
});
const config = loadSidecarConfig(values.config);
usePeerAddresses(nodePaths(config.dir).addresses);
const logger = createLogger({
  name: "materializer",
  level: config.logLevel,
  fields: { node: config.node.id, cluster: config.cluster },
});
const nodesOf = await shardNodes(values.config, config, logger, () => {
  logger.info("the materializer ends to read its renewed certificate");
  process.exit(0);
});
// Later it may no longer write there. Clients wait for the next start, if this process dies in a switch.
flushCompileCache();
const owner = postgresUser(config.postgres.osUser);
if (owner !== undefined) {
  giveUpRoot(owner);
}

const here = { socketDirectory: nodePaths(config.dir).run, port: config.ports.postgres };
const own = (database: string): Server => leaderServer(config.cluster, database, async () => here);

const otherShard = shardServers(nodesOf);
const shard = (name: string, database: string): Server =>
  name === config.cluster ? own(database) : otherShard(name, database);

// For "quorate import check": the spec on the input, the report on the output, and nothing else.
if (values["check-import"] === true) {
  try {
    const wish = importSpecSchema.parse(await json(process.stdin));
    // Before an upgrade there is no new cluster, so the old one checks itself.
    const old = wish.upgradeOf && own(wish.database);
    const { report, needs } = await checkImport(wish, own, new AbortController().signal, old);
    await new Promise((written) => process.stdout.write(JSON.stringify({ ...report, needs }), written));
    process.exit(0);
  } catch (error) {
    console.error(messageOf(error));
    process.exit(1);
  }
}

async function opened(workflow: Workflow): Promise<Workflow> {
  const wish = importSpecSchema.pick({ secret: true }).loose().safeParse(workflow.wish).data;
  if (workflow.kind !== "import" || wish === undefined) {
    return workflow;
  }
  const read = await readStored(formats.record, clusterRecordSchema, nodePaths(config.dir).record);
  const importKey = read.kind === "ok" ? read.value.importKey : undefined;
  return { ...workflow, wish: { ...wish, secret: openImportSecret(config, importKey, wish.secret) } };
}

// Each session listens to its turn's signal.
setMaxListeners(0);
process.on("disconnect", () => process.exit(0));
try {
  await runWorkflows({
    records: own("postgres"),
    opened,
    moverOf: ({ id, kind, wish }, logger) =>
      moverOf(kind, wish, { id, own, shard, binDir: config.postgres.binDir, logger }),
    signal: new AbortController().signal,
    logger,
  });
  process.exit(0);
} catch (error) {
  logger.warn({ problem: messageOf(error) }, "the materializer ends; the leader's sidecar starts it again");
  tellEnd(error);
  process.exit(1);
}
