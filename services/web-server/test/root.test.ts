/** Root's commands in a local cluster whose nodes are the user postgres's. */
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { asUser, canRead, findOsUser, type OsUser } from "@quorate/common";
import { handOverNode } from "@quorate/config/node-owner.ts";
import { localBackup } from "@quorate/control/backups/backup-section.ts";
import { withBackupSource } from "@quorate/control/providers/local/backups.ts";
import {
  openCluster,
  paths,
  updateBinDir,
  writeCluster,
  writeJson,
} from "@quorate/control/providers/local/files.ts";
import { addNodeFiles, planNode } from "@quorate/control/providers/local/membership.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import { adoptBinDir, handOverLike } from "@quorate/control/providers/local/root.ts";
import { type Test, test } from "tap";
import { placeOfServer } from "../src/place.ts";

const forRoot = { skip: process.getuid?.() !== 0 && "needs root" };
const user = findOsUser("postgres") as OsUser;

async function clusterOfRoot(t: Test) {
  const top = fs.mkdtempSync(path.join(tmpdir(), "root-cli-"));
  t.teardown(() => fs.rmSync(top, { recursive: true }));
  fs.chmodSync(top, 0o755);
  const at = (name: string): string => path.join(top, name);
  const plan = planCluster({ cluster: "main", binDir: "/usr/bin", nodes: 1 });
  const cluster = writeCluster(at("cluster"), plan, {}, localBackup("/bin/true"));
  const config = paths.sidecarConfig(cluster.dir, "n1");
  await handOverNode(config);
  const change = (keys: object): void =>
    writeJson(config, { ...JSON.parse(fs.readFileSync(config, "utf8")), ...keys });
  return { at, cluster, config, change };
}

test("a node's web server doesn't use the files of root's cluster", forRoot, async (t) => {
  const { at, cluster } = await clusterOfRoot(t);
  const node = paths.node(cluster.dir, "n1");
  t.same(placeOfServer(node, "n1"), { dir: cluster.dir, whyNodesAreFixed: undefined });
  t.match(
    asUser(user, () => placeOfServer(node, "n1")),
    { dir: node, whyNodesAreFixed: /command line/ },
  );
  t.same(placeOfServer(at("machine"), "n1"), { dir: at("machine"), whyNodesAreFixed: undefined });
});

test("cluster.json gets no programs that a node's user can change", forRoot, async (t) => {
  const { at, cluster } = await clusterOfRoot(t);
  const node = paths.node(cluster.dir, "n1");
  for (const each of [at("good"), at("open"), `${node}/bin`]) {
    fs.mkdirSync(each, { mode: 0o755 });
  }
  fs.chmodSync(at("open"), 0o1777);
  asUser(user, () => fs.symlinkSync(at("good"), at("open/link")));
  for (const binDir of [`${node}/bin`, at("open"), at("open/link"), at("open/later")]) {
    adoptBinDir(cluster, binDir);
    t.equal(openCluster(cluster.dir).file.binDir, "/usr/bin", binDir);
  }
  adoptBinDir(cluster, at("good"));
  t.equal(openCluster(cluster.dir).file.binDir, at("good"));
});

test("a new node's configuration is trusted no more than its model", forRoot, async (t) => {
  const { at, cluster, change } = await clusterOfRoot(t);
  fs.mkdirSync(at("other"));
  change({ dir: at("other") });
  addNodeFiles(cluster, planNode(cluster, {}));
  t.equal((await handOverNode(paths.sidecarConfig(cluster.dir, "n2"))).uid, user.uid);
  t.equal(fs.statSync(at("other")).uid, 0);
});

test("a new shard's nodes can read its secrets", forRoot, async (t) => {
  const { at, cluster } = await clusterOfRoot(t);
  const shard = writeCluster(at("s2"), cluster.file, {}, localBackup("/bin/true"));
  handOverLike(paths.node(cluster.dir, "n1"), shard.dir, ["n1"]);
  t.equal(fs.statSync(paths.node(shard.dir, "n1")).uid, user.uid);
  const secrets = fs.readdirSync(paths.secrets(shard.dir));
  t.same(
    secrets.filter((name) => canRead(user, path.join(paths.secrets(shard.dir), name))),
    secrets,
  );
});

test("root makes no directory that a node names as its repository", forRoot, async (t) => {
  const { at, cluster, change } = await clusterOfRoot(t);
  change({ backup: { ...localBackup("/bin/true"), repository: { type: "posix", path: at("made") } } });
  await withBackupSource(cluster, ({ pgbackrest }) => pgbackrest.command("info", []));
  t.notOk(fs.existsSync(at("made")));
});

test("root copies no file of its own into a node's directory through a link", forRoot, async (t) => {
  const { at, cluster, config } = await clusterOfRoot(t);
  fs.writeFileSync(at("private.json"), "{}", { mode: 0o600 });
  fs.renameSync(config, at("moved.json"));
  fs.symlinkSync(at("private.json"), config);
  t.throws(() => updateBinDir(cluster, "/new"), { code: "EACCES" });
  fs.rmSync(config);
  fs.symlinkSync(at("moved.json"), config);
  t.doesNotThrow(() => updateBinDir(cluster, "/new"), "a link to what the user may read");
});
