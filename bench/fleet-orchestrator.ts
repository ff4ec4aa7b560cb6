/**
 * Memory and processor time of one real orchestrator process in a fleet of QUORATE_CLUSTERS (10,000) on QUORATE_HOSTS
 * (100). The sidecars are simulated, but each has its own connection with TLS. A tenth of the clusters are awake and idle.
 */
import { spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { certify, freePortRange, newAuthority, newKey, poll, sleep } from "@quorate/common";
import { hostPaths } from "@quorate/config/host-config.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { formatRuleset, nodeId } from "@quorate/consensus";
import { followerStatus, leaderStatus, member, statusOf } from "@quorate/lab/samples/statuses.ts";
import { watchersOf } from "@quorate/orchestrator/fleet/rendezvous.ts";
import {
  type NodeStatus,
  type SidecarHandlers,
  serverCredentials,
  startSidecarServer,
  suspendedRestMs,
} from "@quorate/proto";
import { addressProperties } from "@quorate/proto/coordination/addresses.ts";

import { Command } from "commander";

new Command("bench:fleet-orchestrator")
  .description(
    "measures an orchestrator process; QUORATE_CLUSTERS and QUORATE_HOSTS set the size of its fleet",
  )
  .parse();

const count = Number(process.env["QUORATE_CLUSTERS"] ?? 10_000);
const hostCount = Number(process.env["QUORATE_HOSTS"] ?? 100);
const measuredMs = 60_000;
const host = "127.0.0.1";
const dir = mkdtempSync(path.join(tmpdir(), "quorate-bench-"));
const paths = hostPaths(dir);
const port = await freePortRange();
const [authority, key] = [await newAuthority("bench"), newKey()];
mkdirSync(path.dirname(paths.tls.ca));
writeFileSync(paths.tls.ca, authority.cert);
writeFileSync(paths.tls.key, key);
writeFileSync(
  paths.tls.cert,
  await certify({ name: "h", unit: "node", hosts: [host], days: 1 }, key, authority),
);
const streams = { open: 0, ended: 0 };

/** Three servers stand for all clusters in one state. */
async function serve(firstPort: number, restsMs: number, statusFor: (id: string) => NodeStatus) {
  const nodes = ["a", "b", "c"].map((zone, at) => ({
    id: nodeId(`n${at + 1}`),
    zone,
    host,
    grpcPort: firstPort + at,
  }));
  const cohort = nodes.map(({ id, zone, grpcPort }) => ({
    id,
    zone,
    region: "local",
    properties: addressProperties(host, 1, grpcPort),
  }));
  const ruleset = { version: 1, text: formatRuleset(rulesetFor("majority", cohort, 1)) };
  for (const { id, grpcPort } of nodes) {
    const status = { ...statusFor(id), grpcPort, ruleset, restsMs };
    const watch: SidecarHandlers["watch"] = (_request, subscription) => {
      const timer = setInterval(() => subscription.send(status), restsMs);
      streams.open++;
      subscription.send(status);
      subscription.signal.addEventListener("abort", () => {
        clearInterval(timer);
        streams.open--;
        streams.ended++;
      });
    };
    const options = {
      host,
      port: grpcPort,
      credentials: serverCredentials(paths.tls),
      onError: console.error,
    };
    await startSidecarServer(options, { watch } as SidecarHandlers);
  }
  return nodes;
}

const awake = await serve(port + 20, 3_000, (id) =>
  id === "n1"
    ? leaderStatus(id, { followers: ["n2", "n3"].map(member), rule: "2(n1,n2,n3)" })
    : followerStatus(id, "n1"),
);
const asleep = await serve(port + 30, suspendedRestMs, (id) =>
  statusOf(id, { postgres: "stopped", state: null, sleep: "suspended" }),
);
const hosts = Array.from({ length: hostCount }, (_, at) => ({
  id: `h${at}`,
  zone: "abc".charAt(at % 3),
  address: host,
  port,
  slots: 1,
}));
const names = Array.from({ length: count }, (_, at) => `cluster-${at}`);
const tenants = names.map((name, at) => [
  name,
  { name, id: name, nodes: at % 10 === 0 ? awake : asleep, databases: [{ name }] },
]);
// The cluster that keeps the map is away, so the map comes from the file.
writeFileSync(paths.config, JSON.stringify({ id: "h0", hosts, keeper: [{ host: "h0", slot: 0 }] }));
writeFileSync(paths.map, JSON.stringify({ fleet: "f", stamp: "s", whole: true, tenants }));
const share = names.filter((name) => watchersOf(name, hosts).some(({ id }) => id === "h0")).length;

const main = fileURLToPath(import.meta.resolve("@quorate/orchestrator/fleet/main.ts"));
const child = spawn(process.execPath, [main, dir], { stdio: ["ignore", "ignore", "inherit"] });
const proc = (file: string): string => readFileSync(`/proc/${child.pid}/${file}`, "utf8");
const usedMs = (): number =>
  proc("stat")
    .split(" ")
    .slice(13, 15)
    .reduce((sum, ticks) => sum + 10 * Number(ticks), 0);
try {
  await poll(() => streams.open >= 3 * share, {
    what: "all streams",
    timeoutMs: 600_000,
    seen: () => JSON.stringify(streams),
  });
  const [startMs, endedBefore] = [usedMs(), streams.ended];
  console.log(
    `${count} clusters on ${hostCount} hosts: it watches ${share}, after ${startMs} ms of processor time`,
  );
  await sleep(measuredMs);
  const megabytes = Math.round(Number(/VmRSS:\s+(\d+)/.exec(proc("status"))?.[1]) / 1024);
  console.log(
    `then ${((100 * (usedMs() - startMs)) / measuredMs).toFixed(1)} % of a processor and ${megabytes} MB; ${streams.ended - endedBefore} streams broke`,
  );
} finally {
  child.kill("SIGKILL");
  rmSync(dir, { recursive: true });
}
process.exit(0);
