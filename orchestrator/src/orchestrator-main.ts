/** One orchestrator as a process: node orchestrator/src/orchestrator-main.ts --config orchestrator.json */

import path from "node:path";
import { parseArgs } from "node:util";
import { quickly } from "@quorate/common/quick-imports.ts";

const { makeOrchestrator } = await quickly(() => import("./run.ts"));
const { codeOf, createLogger, keepHeapSmall, messageOf, SecretFile, takePidFile, usePeerAddresses } =
  await import("@quorate/common");
const { useClientAccess } = await import("@quorate/proto");
const { orchestratorErrors } = await import("@quorate/config/orchestrator-error-codes.ts");
const { healthOf, startHttp } = await import("./http.ts");
const { loadOrchestratorConfig } = await import("@quorate/config/orchestrator-config.ts");
const { webDoor } = await import("./web-door.ts");

const exitWrongConfig = 2;

function configOption(): string {
  const { values } = parseArgs({ options: { config: { type: "string" } } });
  if (values.config === undefined) {
    throw new Error("the configuration is missing: add --config orchestrator.json");
  }
  return path.resolve(values.config);
}

async function main(): Promise<void> {
  const file = configOption();
  const config = loadOrchestratorConfig(file);
  useClientAccess(config);
  keepHeapSmall();
  const release = takePidFile(path.join(path.dirname(file), "orchestrator.pid"));
  if (release === undefined) {
    throw orchestratorErrors.error(
      "bad_option",
      `another orchestrator runs in ${path.dirname(file)}: stop it first`,
    );
  }
  usePeerAddresses(path.join(path.dirname(file), "addresses.json"), "write");
  const { id, log, metrics, orchestrator } = makeOrchestrator(
    config,
    createLogger({ name: "orchestrator", level: config.logLevel }),
  );
  const secret = config.tokenFile === undefined ? undefined : new SecretFile(config.tokenFile);
  const guarded = {
    host: config.host,
    port: config.httpPort,
    tls: config.tls,
    token: secret === undefined ? undefined : () => secret.accepted,
    page: config.web ? webDoor({ dir: path.dirname(file), id: config.id, log }) : undefined,
    onError: (error: unknown) => log.warn({ err: error }, "a request over HTTP failed"),
  };
  const server = await startHttp(guarded, {
    health: () => healthOf(orchestrator.observation, orchestrator.decisions),
    status: () => ({
      orchestrator: config.id,
      coordinator: id,
      zone: config.zone,
      decisions: orchestrator.decisions,
      observation: orchestrator.observation,
    }),
    metrics: () => metrics.of(orchestrator.observation).metrics(),
  });
  orchestrator.start();
  log.info({ zone: config.zone, nodes: config.nodes }, "orchestrator started");

  for (const signal of ["SIGTERM", "SIGINT"] as const) {
    process.once(signal, () => {
      log.info({ signal }, "orchestrator stops");
      orchestrator.stop();
      server.close();
      release();
      process.exit(0);
    });
  }
}

main().catch((error: unknown) => {
  console.error(messageOf(error));
  process.exit(["bad_option", "newer_format"].includes(codeOf(error) ?? "") ? exitWrongConfig : 1);
});
