/** What commands say about the cluster that they go to. */
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { machineFiles } from "@quorate/config/machine-files.ts";
import t from "tap";
import { findCluster, leaveContext, useContext } from "../src/deployment/target.ts";
import { openWhole, writeCluster } from "../src/providers/local/files.ts";
import { planCluster } from "../src/providers/local/plan.ts";
import { linesTo, reportingTo } from "../src/report.ts";

const root = mkdtempSync(path.join(tmpdir(), "quorate-"));
t.teardown(() => rmSync(root, { recursive: true, force: true }));
chmodSync(root, 0o755);
const make = (cluster: string): string =>
  writeCluster(path.join(root, cluster), planCluster({ cluster, binDir: "/bin" })).dir;
const live = make("live");
const trial = make("trial");

async function saidWith(variables: Record<string, string>, work: () => unknown): Promise<string> {
  Object.assign(process.env, { XDG_CONFIG_HOME: root, QUORATE_AT: "", QUORATE_DIR: "" }, variables);
  const lines: string[] = [];
  const add = (line: string) => lines.push(line);
  await reportingTo(linesTo({ log: add, error: add }), work);
  return lines.join("\n");
}

t.test("a context that a variable overrides isn't said to be in force", async (t) => {
  const choose = () => useContext({ dir: trial });
  const said = await saidWith({ QUORATE_DIR: live }, choose);
  t.equal((await findCluster({})).dir, live);
  t.notMatch(said, /now go to/);
  t.match(said, /unset QUORATE_DIR/);
  t.match(await saidWith({ QUORATE_AT: "127.0.0.1" }, choose), /unset QUORATE_AT"/);
  for (const variables of [{}, { QUORATE_DIR: trial }]) {
    t.match(await saidWith(variables, choose), /^Commands now go to the cluster trial: .*$/, "control");
  }
});

t.test("nor is that of a new node", async (t) => {
  t.match(await saidWith({ QUORATE_DIR: live }, () => t.notOk(leaveContext(trial))), /unset QUORATE_DIR/);
  t.equal(await saidWith({}, () => t.ok(leaveContext(live))), "", "control");
});

t.test("a command for local clusters recognizes the directory of a machine's node", async (t) => {
  const dir = path.join(root, "node");
  mkdirSync(dir);
  t.throws(
    () => openWhole(dir),
    /there is no cluster in .*node init.*node join.*quorate up.*quorate context/,
    "control",
  );
  writeFileSync(path.join(dir, machineFiles.config), "{}");
  t.throws(() => openWhole(dir), { code: "no_cluster", message: /systemctl stop quorate/ });
});
