/** The command line and the files of other releases (docs/formats.md). */

import { chmodSync, cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { readJsonFile } from "@quorate/common";
import { clusterRecordSchema, emptyRecord } from "@quorate/config/cluster-record.ts";
import { parseMapChanges } from "@quorate/config/fleet-map.ts";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { nextHostConfig, sentHostConfigSchema } from "@quorate/config/host-config.ts";
import { loadOrchestratorConfig } from "@quorate/config/orchestrator-config.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { openCluster, paths, updateBinDir, writeCluster } from "@quorate/control/providers/local/files.ts";
import { setPolicy } from "@quorate/control/providers/local/membership.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import { up } from "@quorate/control/providers/local/up.ts";
import { programsForBackup } from "@quorate/control/upgrades/installation.ts";
import t, { type Test } from "tap";

/** A short path, because sockets would lie below it. */
function newCluster(t: Test): string {
  const dir = mkdtempSync(path.join(tmpdir(), "qf-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  return writeCluster(dir, planCluster({ cluster: "main", binDir: "/old", nodes: 1 })).dir;
}

/** Saved as editors on Windows do it. */
function edit(file: string, from: RegExp, to: string): void {
  const text = JSON.stringify(readJsonFile(file), undefined, 2).replace(from, to);
  writeFileSync(file, `\ufeff${text.replaceAll("\n", "\r\n")}`);
}

t.test("the configuration that released versions wrote", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "qf-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  for (const release of ["ea0cdf8", "c1ecebb3"]) {
    cpSync(path.join(import.meta.dirname, "fixtures", release), dir, { recursive: true });
    t.equal(openCluster(dir).file.nodes.length, 3);
    t.match(loadSidecarConfig(path.join(dir, "sidecar.json")), { node: { id: "n1" }, backup: Object });
    t.equal(loadOrchestratorConfig(path.join(dir, "orchestrator.json")).nodes.length, 3);
    t.equal(gatewayConfigSchema.parse(readJsonFile(path.join(dir, "gateway.json"))).sidecars.length, 3);
  }
});

t.test("a rewritten file keeps the fields of a newer release, which stay out of other files", async (t) => {
  const dir = newCluster(t);
  const [sidecar, orchestrator] = [paths.sidecarConfig(dir, "n1"), paths.orchestratorConfig(dir, "o1")];
  edit(paths.clusterFile(dir), /"(binDir|grpc|httpPort)"/g, '"future": [1], $&');
  edit(sidecar, /"postgres": \{/, '"optionalKeys": ["postgres.future"], $& "future": 2,');
  edit(orchestrator, /"logLevel": "info"/, '"logLevel": "debug", "optionalKeys": ["future"], "future": 3');
  setPolicy(updateBinDir(openCluster(dir), "/new"), "any-n:n=1");
  t.match(readJsonFile(paths.clusterFile(dir)), {
    binDir: "/new",
    future: [1],
    nodes: [{ ports: { future: [1] } }],
    orchestrators: [{ future: [1] }],
  });
  t.match(readJsonFile(sidecar), { postgres: { binDir: "/new", future: 2 } });
  t.equal(loadSidecarConfig(sidecar).postgres.binDir, "/new");
  t.match(readJsonFile(orchestrator), { future: 3 });
  t.match(loadOrchestratorConfig(orchestrator), { logLevel: "debug", policies: ["any-n:n=1"] });
});

t.test("typos are refused, and so is a newer format, before anything changes", async (t) => {
  const dir = newCluster(t);
  const [cluster, sidecar] = [paths.clusterFile(dir), paths.sidecarConfig(dir, "n1")];
  edit(sidecar, /"monitor"/, '"watcher"');
  t.throws(() => loadSidecarConfig(sidecar), /Unrecognized key: "watcher"/);
  edit(sidecar, /^\{/, '{"format": 2,');
  const before = readFileSync(cluster, "utf8");
  await t.rejects(up({ dir, detach: true }), { code: "newer_format", message: /sidecar\.json has format 2/ });
  t.equal(readFileSync(cluster, "utf8"), before);
  edit(cluster, /"tokenFile"/, '"tokenfile"');
  t.throws(() => openCluster(dir), /Unrecognized key: "tokenfile"/);
  edit(cluster, /"version": 1/, '"version": 2');
  t.throws(() => openCluster(dir), { code: "newer_format" });
});

t.test("the record and a fleet's files", async (t) => {
  const future = { future: 1 };
  const ports = { postgres: 1, grpc: 2, http: 3, ...future };
  const record = {
    ...emptyRecord,
    nodes: [{ id: "n1", zone: "a", region: "r", host: "h", machine: "m", ports }],
    sleep: future,
    rest: { settings: null, ...future },
    shards: { names: [], adding: [], ...future },
  };
  t.strictSame(clusterRecordSchema.parse(record), record);
  const hosts = [{ id: "h1", zone: "a", address: "h", port: 1, slots: 1, ...future }];
  const host = { id: "h1", hosts, keeper: [{ host: "h1", slot: 0 }] };
  const before = sentHostConfigSchema.parse({ ...host, ...future, domain: "gone" });
  t.strictSame(nextHostConfig(before, sentHostConfigSchema.parse(host)), {
    ...host,
    ...future,
    version: 0,
    keeperRepository: "fleet",
  });
  t.throws(() => sentHostConfigSchema.parse({ ...host, format: 2 }), { code: "newer_format" });
  t.throws(() => parseMapChanges('{"format": 2}', "map.json"), { code: "newer_format" });
});

t.test("a restore takes the installed PostgreSQL, whether the cluster's own is there or not", async (t) => {
  const program = { postgres: "#!/bin/sh\necho 'postgres (PostgreSQL) 18.1'\n" };
  const root = t.testdir({ own: program, installed: { ...program } });
  const [own = "", installed = "", gone = ""] = ["own", "installed", "gone"].map((name) =>
    path.join(root, name),
  );
  chmodSync(path.join(own, "postgres"), 0o755);
  t.intercept(process, "env", { value: { ...process.env, QUORATE_BIN_DIR: installed } });
  t.equal(await programsForBackup(gone, 18), installed);
  t.equal(await programsForBackup(gone, undefined), installed);
  t.equal(await programsForBackup(own, 18), installed);
  process.env["QUORATE_BIN_DIR"] = gone;
  t.equal(await programsForBackup(own, 18), own, "where none is installed");
  await t.rejects(programsForBackup(gone, 18), /has no postgres/);
});
