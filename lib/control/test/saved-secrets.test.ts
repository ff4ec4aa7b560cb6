/** Secrets as editors save them are the same for every reader. */
import { writeFileSync } from "node:fs";
import path from "node:path";
import { SecretFile } from "@quorate/common";
import { test } from "tap";
import { findNode } from "../src/deployment/deployment.ts";
import { appUrl, writeCluster } from "../src/providers/local/files.ts";
import { planCluster } from "../src/providers/local/plan.ts";

test("a password with a byte-order mark", async (t) => {
  const cluster = writeCluster(t.testdir(), planCluster({ cluster: "main", binDir: "/", nodes: 1 }));
  const file = path.resolve(cluster.dir, cluster.file.app.passwordFile);
  writeFileSync(file, "\ufeffpäss\r\n");
  t.equal(decodeURIComponent(new URL(appUrl(cluster, findNode(cluster, "n1"))).password), "päss");
  t.equal(new SecretFile(file).value, "päss");
});
