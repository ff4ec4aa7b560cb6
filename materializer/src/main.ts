/** The materializer's process. The sidecar of a leader starts it while workflows are unfinished; it ends with that sidecar. */
import { setMaxListeners } from "node:events";
import { parseArgs } from "node:util";
import { ownSession } from "@quorate/backup/local-sql.ts";
import { createLogger, giveUpRoot, messageOf, postgresUser } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { moverOf } from "./movers.ts";
import type { Server } from "./server.ts";
import { runWorkflows } from "./workflows.ts";

const { values } = parseArgs({ options: { config: { type: "string", default: "" } } });
const config = loadSidecarConfig(values.config);
const logger = createLogger({
  name: "materializer",
  level: config.logLevel,
  fields: { node: config.node.id, cluster: config.cluster },
});
const owner = postgresUser(config.postgres.osUser);
if (owner !== undefined) {
  giveUpRoot(owner);
}

/** Its sessions continue while the leader hands over, or a switch holds the application. */
const own = (database: string): Server => ({
  name: `${config.cluster}/${database}`,
  isOurs: true,
  address: async () => ({
    host: nodePaths(config.dir).run,
    port: config.ports.postgres,
    user: "postgres",
    database,
    options: `${ownSession} -c quorate.control=on -c log_min_error_statement=panic -c log_statement=none`,
  }),
});

// Each session listens to its turn's signal.
setMaxListeners(0);
process.on("disconnect", () => process.exit(0));
try {
  await runWorkflows({
    records: own("postgres"),
    moverOf: ({ id, kind, wish }, logger) =>
      moverOf(kind, wish, { id, own, binDir: config.postgres.binDir, logger }),
    signal: new AbortController().signal,
    logger,
  });
  process.exit(0);
} catch (error) {
  logger.warn({ problem: messageOf(error) }, "the materializer ends; the leader's sidecar starts it again");
  process.exit(1);
}
