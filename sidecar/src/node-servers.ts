/** The two ports of a sidecar: gRPC for coordinators, operators and other shards, and HTTP for probes and people. */

import { connect } from "node:net";
import { type HttpRoute, hostPort, jsonAnswer } from "@quorate/common";
import { webDoor } from "@quorate/orchestrator/web-door.ts";
import { serverCredentials, startSidecarServer } from "@quorate/proto";
import { noGatewayMetrics } from "@quorate/proto/gateway-parent.ts";
import { addManagement, type OperationHandlers, observingOperations } from "@quorate/proto/management.ts";
import { withBundleHandlers } from "./bundles/bundle-handlers.ts";
import { joinRoutes } from "./cluster/join-routes.ts";
import { operationHandlers } from "./cluster/operations.ts";
import { withOperators } from "./cluster/record-audit.ts";
import { refuse } from "./cluster/record-store.ts";
import { startHttp } from "./http.ts";
import { metricsPage } from "./metrics-page.ts";
import type { NodeContext } from "./node-context.ts";
import type { Controls, NodeParts } from "./node-parts.ts";
import { bindToNode } from "./process-host.ts";
import { scrapeTargets } from "./scrape-targets.ts";
import { sidecarHandlers } from "./service.ts";
import { httpHostOf, listening } from "./take-node.ts";

/** Commands repeat these operations while they wait, which would fill the log. */
const polledOperations = ["twin", "job"];

export async function listenGrpc(context: NodeContext, parts: NodeParts, { restart, shutdown }: Controls) {
  const { file, config, paths, processHost, token, logger } = context;
  const { node, checks, connections, slots, secrets, suspender, shards, twin } = parts;
  const operations = operationHandlers({
    ...parts,
    file,
    config,
    lacksSlot: async (name) => (await slots?.lacks(name)) ?? false,
    gateways: () => connections.holders,
    gatewayWarnings: () => connections.warnings,
    restart,
  });
  const leave: OperationHandlers["leave"] = async (request) => {
    if (twin.state !== undefined || config.isTwin === true || parts.inPlace.hold !== undefined) {
      throw refuse(
        "a major upgrade is under way: complete or cancel it first (docs/upgrade.md)",
        "major_upgrade",
      );
    }
    const reply = await parts.departure.take(request);
    if (request.step === "close" && reply.hasLeft) {
      await parts.pooler?.stopAtOnce();
    }
    return reply;
  };
  const management = {
    handlers: bindToNode(
      processHost,
      withOperators(checks.around({ ...withBundleHandlers(parts, operations), leave })),
    ),
    openSocket: () => connect(`${paths.run}/.s.PGSQL.${config.ports.postgres}`),
    hasCertificates: config.tls !== undefined,
    isPeer: (name: string) => secrets.isPeer(name),
    asked: (operator: string, what: string, isTunnel?: boolean) => {
      const observes = observingOperations.has(what);
      if (!observes) {
        suspender.touched(isTunnel);
      }
      logger[observes || polledOperations.includes(what) ? "debug" : "info"](
        { operator },
        `an operator asks for: ${what}`,
      );
    },
  };
  const host = config.listen ?? config.host;
  context.freeGrpcPort();
  const grpc = await listening(`${hostPort(host, config.ports.grpc)} (ports.grpc)`, () =>
    startSidecarServer(
      {
        host,
        more: (server) => {
          addManagement(server, management);
          shards.addTo(server);
        },
        whyAway: () =>
          twin.hasRetired
            ? 'it waits for "quorate cluster upgrade --complete"; add --twin to reach the new cluster'
            : undefined,
        port: config.ports.grpc,
        credentials: serverCredentials(config.tls),
        tls: config.tls,
        // With certificates, other callers don't get this far.
        token: config.tls === undefined ? token : undefined,
        cluster: config.cluster,
        onError: (method, error) => logger.error({ err: error, method }, "a request failed"),
      },
      bindToNode(
        processHost,
        sidecarHandlers(node, { cluster: config.cluster, shutdown: shutdown.signal, connections }),
      ),
    ),
  );
  processHost.atEnd(grpc.stop);
  return grpc;
}

export async function listenHttp(context: NodeContext, parts: NodeParts) {
  const { config, processHost, token, isMachine, logger } = context;
  const { status, recordStore, membership, pooler, twin, registry, shards, drain } = parts;
  const targets: HttpRoute = {
    // After an error Prometheus keeps its list, but an empty one would silence all alerts.
    answer: () =>
      recordStore.record.nodes.length === 0
        ? { code: 503, type: "text/plain", body: "this node doesn't know the cluster's nodes yet\n" }
        : jsonAnswer(`${JSON.stringify(scrapeTargets(config, recordStore.record, shards.others()))}\n`),
  };
  const host = httpHostOf(config);
  context.freeHttpPort();
  const http = await listening(`${hostPort(host, config.ports.http)} (ports.http)`, () =>
    startHttp({
      host,
      port: config.ports.http,
      tls: config.tls,
      token,
      status,
      serves: () => pooler?.serves ?? true,
      probed: () => drain.probed(),
      hasRetired: () => twin.hasRetired,
      routes: isMachine
        ? {
            ...joinRoutes({ config, recordStore, status, isFounding: () => membership.isFounding, logger }),
            "/targets": targets,
          }
        : {},
      page:
        isMachine && config.orchestrator?.web !== false
          ? webDoor({ dir: config.dir, id: config.node.id, log: logger })
          : undefined,
      metrics: async (accepted) =>
        metricsPage((await pooler?.metrics(accepted)) ?? noGatewayMetrics, [
          registry,
          ...membership.metrics(),
        ]),
      onError: (error) => logger.warn({ err: error }, "a request over HTTP failed"),
    }),
  );
  processHost.atEnd(http.close);
  return http;
}
