/** Creates the connection budget of one node, from the number of connections that its Postgres allows. */
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { defaultSettings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { ConnectionBudget } from "./connection-budget.ts";
import { LeaseFile } from "./lease-file.ts";

const connectionsSql =
  "select current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int " +
  "- current_setting('reserved_connections')::int as connections";
const askTimeoutMs = 5_000;
/** PostgreSQL's default of superuser_reserved_connections. */
const usuallyReserved = 3;

export function nodeBudget(node: SidecarNode, config: SidecarConfig, paths: NodePaths): ConnectionBudget {
  const { postgres, connections, ports } = config;
  const configured = Number(postgres.settings["max_connections"] ?? defaultSettings["max_connections"]);
  return new ConnectionBudget({
    reserved: connections.reserved,
    configured: configured - usuallyReserved,
    run: () => (node.supervisor.phase === "running" ? node.supervisor.run : null),
    ask: async () => {
      const server = { socketDirectory: paths.run, port: ports.postgres };
      const [row] = await localQuery(server, connectionsSql, {
        applicationName: "quorate sidecar",
        statementTimeoutMs: askTimeoutMs,
      });
      return Number(row?.["connections"]);
    },
    file: new LeaseFile(paths.leases, (error) =>
      node.logger.warn({ err: error }, "the connections of gateways can't be written to a file"),
    ),
    onError: (error) =>
      node.logger.warn({ err: error }, "could not ask Postgres for its number of connections"),
  });
}
