/** A program that was written for release 0.2 still reads a cluster's files through `filesOf`. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { filesOf } from "@quorate/control/deployment/deployment.ts";
import t from "tap";
import { paths, writeCluster } from "../src/providers/local/files.ts";
import { planCluster } from "../src/providers/local/plan.ts";
import { deployLocally } from "../src/providers/local/provider.ts";

t.test("one object has all of a local cluster's files, and a remote cluster has none", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "qf-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  const local = deployLocally(writeCluster(dir, planCluster({ cluster: "main", binDir: "/old", nodes: 1 })));
  const files = filesOf(local);
  t.equal(files?.binDirOf("n1"), "/old");
  t.equal(files?.logOf("postgres", "n1"), paths.postgresLog(local.dir, "n1"));
  t.equal(files?.gateways().length, local.file.gateways.length);
  t.match(files?.gatewayUrl(), `app:${files?.appLogin().password}@`);
  t.equal(filesOf({ file: local.file, provider: local.provider }), undefined);
});
