/** The sidecars of all nodes of a fleet's machine in one process: node sidecar/src/shared/main.ts DIRECTORY */

import { watch } from "node:fs";
import path from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { createLogger, sleep, takePidFile, usePeerAddresses } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { hostPaths, leaveRootOn } from "@quorate/config/host-config.ts";
import { forCluster, useClientAccess } from "@quorate/proto";
import { whyNotBesideHosts } from "@quorate/proto/peer-releases.ts";
import { serveNode } from "../run.ts";
import { servedIn, urgentFirst } from "./served.ts";
import { blameNode, SharedNodes } from "./shared-nodes.ts";

const pollMs = 5_000;
const startsAtOnce = 3;
const startMs = 1_000;

if (process.argv.includes("--check")) {
  process.exit(0);
}
const dir = path.resolve(process.argv[2] ?? ".");
leaveRootOn(dir);
const paths = hostPaths(dir);
const log = createLogger({ name: "sidecars" });
if (takePidFile(paths.pidFile("sidecars")) === undefined) {
  log.fatal("another process serves the nodes of this host: stop it first");
  process.exit(2);
}
usePeerAddresses(paths.addresses("sidecars"), "write");
// An agent of an earlier release starts this program, too, if it has ended after a new release was installed.
const refusal = await whyNotBesideHosts(dir);
if (refusal !== undefined) {
  log.fatal(refusal);
  process.exit(2);
}
// A call that is made for no node names no tenant's cluster, so every sidecar refuses it.
useClientAccess({ tls: paths.tls, cluster: "-" });

// Only a few nodes start at a time, so that the first ones answer quickly while the others load. A start that hangs
// loses its lane.
const lanes: Promise<unknown>[] = [];
const nodes = new SharedNodes((cluster, processHost) => {
  const turn = Promise.resolve(lanes.length < startsAtOnce ? undefined : lanes.shift());
  const served = turn.then(() =>
    forCluster(cluster, () => serveNode(paths.nodeConfig(cluster), processHost)),
  );
  lanes.push(
    turn.then(() => Promise.race([Promise.allSettled([served]), sleep(startMs)])).then(() => nextTurn()),
  );
  return served;
}, log);

process.on("uncaughtException", (error) => {
  if (!blameNode(error)) {
    log.fatal({ err: error }, "the sidecars end; every Postgres continues");
    process.exit(1);
  }
});

function look(): void {
  try {
    nodes.want(servedIn(paths));
  } catch (error) {
    log.error({ err: error }, "can't read which nodes to serve: the present ones continue");
  }
}

const watcher = watch(paths.served, look);
const ticker = new Ticker(pollMs, look);
ticker.start();
nodes.want(urgentFirst(paths));

const reasons = { SIGTERM: "SIGTERM", SIGINT: "SIGINT", SIGUSR2: "SIGUSR2", SIGHUP: "restart" };
for (const [signal, why] of Object.entries(reasons)) {
  process.on(signal, () => {
    watcher.close();
    void ticker.stop();
    void nodes.stop(why).then(() => process.exit(0));
  });
}
