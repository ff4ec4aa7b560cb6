/** The files that a release stores for a cluster in the production layout, kept as fixtures (docs/formats.md). */
import { globSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { createLogger, formats, poll, readJsonFile, readStored, run } from "@quorate/common";
import { loadClusterFile } from "@quorate/config/cluster-file.ts";
import { clusterRecordSchema } from "@quorate/config/cluster-record.ts";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { checkNodeFormats, readRulesetFile } from "@quorate/config/node-formats.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { parseRuleset } from "@quorate/consensus";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { BuiltRelease } from "@quorate/lab/machines/releases.ts";
import { parseEvent } from "@quorate/proto/coordination/events.ts";
import { LeaseFile } from "@quorate/sidecar/budget/lease-file.ts";
import type { SidecarNodeOptions } from "@quorate/sidecar/node-options.ts";
import { loadStores } from "@quorate/sidecar/node-stores.ts";

export const fixturesOf = (commit: string): string => path.join(import.meta.dirname, "fixtures", commit);

/** Of the node n1. Keys and passwords have files of their own, which are left out. */
const kept = [
  "cluster.json",
  "nodes/n1/sidecar.json",
  "nodes/n1/state/**/*.{json,jsonl}",
  "nodes/n1/pooler/gateway.json",
  "nodes/n1/data/{PG_VERSION,quorate.life,quorate/ruleset}",
];

/** Makes a cluster with that release, gives it a history, stops it, and copies its files. Returns their names. */
export async function writeFixtures(release: BuiltRelease, cluster: TestCluster): Promise<string[]> {
  const quorate = (line: string) =>
    run(release.node, [path.join(release.root, release.launcher), ...line.split(" ")], {
      env: { QUORATE_DIR: cluster.dir, QUORATE_BIN_DIR: release.bin },
      timeoutMs: 300_000,
    });
  await quorate(`up --as-machines --detach --nodes 2 --base-port ${cluster.basePort}`);
  await quorate("cluster set work_mem=9MB");
  await poll(() => quorate("switchover --to n2").catch(() => undefined), {
    what: "a switchover",
    timeoutMs: 120_000,
    intervalMs: 2_000,
  });
  await cluster.waitUntilWhole();
  await quorate("down");

  const target = fixturesOf(release.commit);
  rmSync(target, { recursive: true, force: true });
  const names = globSync(kept, { cwd: cluster.dir }).sort();
  for (const name of names) {
    // Latin-1 keeps every byte. No file with a checksum has one of these paths.
    const text = readFileSync(path.join(cluster.dir, name), "latin1")
      .replaceAll(release.bin, "/opt/postgres/bin")
      .replaceAll(release.root, "/opt/quorate")
      .replaceAll(cluster.dir, "/var/lib/quorate/cluster");
    mkdirSync(path.dirname(path.join(target, name)), { recursive: true });
    writeFileSync(path.join(target, name), text, "latin1");
  }
  return names;
}

/** What this tree's readers make of such files. They may write, so `dir` must be a copy. */
export async function readFixtures(dir: string) {
  const paths = nodePaths(path.join(dir, "nodes/n1"));
  checkNodeFormats(paths.root);
  const config = loadSidecarConfig(path.join(paths.root, "sidecar.json"));
  const logger = createLogger({ name: "sidecar", level: "error" });
  const ruleset = readRulesetFile(paths.data).toString("latin1");
  return {
    cluster: loadClusterFile(path.join(dir, "cluster.json")),
    config,
    gateway: gatewayConfigSchema.parse(readJsonFile(path.join(paths.root, "pooler/gateway.json"))),
    stored: (await loadStores({ config, paths, logger } as SidecarNodeOptions)).stored,
    record: await readStored(formats.record, clusterRecordSchema, paths.record),
    ruleset: parseRuleset(ruleset.slice(ruleset.indexOf('{"'))),
    leases: await new LeaseFile(paths.leases, (error) => logger.error(error)).load(),
    events: readFileSync(paths.events, "utf8").trimEnd().split("\n").map(parseEvent),
  };
}
