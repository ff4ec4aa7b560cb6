// needs: postgres
/** deploy/monitoring/: a real cluster serves what it uses, and Prometheus understands it. */
import { spawnSync } from "node:child_process";
import { readFileSync, renameSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { metricsOf } from "@quorate/lab/clusters/backup-cluster.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { askToSuspend, untilSuspended } from "@quorate/lab/clusters/sleeper.ts";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

/** `text`: a legend or annotations, which may name labels. */
type Query = { readonly expr: string; readonly text: string };
type Dashboard = { panels: { targets?: { expr: string; legendFormat: string }[] }[] };

const directory = path.join(repoRoot, "deploy/monitoring");
const read = (file: string): string => readFileSync(path.join(directory, file), "utf8");
const found = (text: string, pattern: RegExp): string[] =>
  [...text.matchAll(pattern)].map(([, each = ""]) => each);

const alerts = read("alerts.yml")
  .split("- alert: ")
  .slice(1)
  .map((text) => ({ name: text.split("\n")[0], expr: found(text, /expr: (.*)/g).join(), text }));
const panels = (JSON.parse(read("dashboard.json")) as Dashboard).panels
  .flatMap(({ targets = [] }) => targets)
  .map(({ expr, legendFormat }) => ({ expr, text: legendFormat }));

/** Prometheus adds them to every series, with prometheus.yml. */
const targetLabels = ["job", "instance", "cluster"];

/** The metrics and labels of a query that are not in `served`. Values of labels count, too. */
function unserved({ expr, text }: Query, served: string): string[] {
  const grouped = found(expr, /\b(?:by|on) \(([^)]+)\)/g).flatMap((list) => list.split(", "));
  const shown = found(text, /\{\{ ?(?:\$labels\.)?(\w+)/g);
  return [...expr.matchAll(/(quorate_\w+)(\{[^}]*\})?/g)].flatMap(([, name = "", matchers = ""]) => {
    const samples = found(served, new RegExp(`^${name}([{ ].*)`, "gm")).join();
    const labels = [...grouped, ...shown].map((label) => `${label}=`);
    const lacking = [...labels, ...found(matchers.replaceAll("!=", "="), /(\w+=(?:"\w+")?)/g)]
      .filter((label) => !targetLabels.includes(label.split("=")[0] ?? ""))
      .filter((label) => !new RegExp(`[{,]${label}`).test(samples));
    return samples === "" ? [name] : lacking.map((label) => `${name} ${label}`);
  });
}

test("each alert says what to do, has a test, and is in the docs", async (t) => {
  t.ok(alerts.length > 10 && panels.length > 10, "they are found");
  const names = alerts.map(({ name }) => name);
  t.same(
    alerts.filter(({ expr, text }) => !/quorate/.test(expr) || !/action: \w/.test(text)),
    [],
  );
  t.same(found(read("alerts.test.yml"), /alertname="(\w+)"/g), names);
  t.same(found(read("../../docs/runbooks.md"), /^### (Quorate\w+)/gm).sort(), names.toSorted());
});

test("each alert of a fleet has a test, and is in the docs", async (t) => {
  const names = found(read("fleet-alerts.yml"), /- alert: (\w+)/g);
  t.same(found(read("fleet-alerts.test.yml"), /alertname="(\w+)"/g), names);
  t.same(found(read("../../docs/fleet-runbooks.md"), /^### (Quorate\w+)/gm).sort(), names.toSorted());
});

const promtool = (...args: string[]) => spawnSync("promtool", args, { cwd: directory, encoding: "utf8" });
const skip = promtool("--version").error !== undefined && "needs promtool (Debian: promtool, or prometheus)";

test("Prometheus takes the files, and each alert fires when it should", { skip }, async (t) => {
  const asRules = (queries: readonly Query[]): string => {
    const rules = queries.map(({ expr }, i) => ({
      record: `panel${i}`,
      expr: expr.replaceAll("$__rate_interval", "1m"),
    }));
    return JSON.stringify({ groups: [{ name: "dashboard", rules }] });
  };
  const copy = t.testdir({
    "prometheus.yml": read("prometheus.yml"),
    "alerts.yml": read("alerts.yml"),
    "quorate.token": "",
    "quorate-ca.pem": "",
    "panels.yml": asRules(panels),
    "wrong.yml": asRules([{ expr: "rate(quorate_term)", text: "" }]),
  });
  t.has(promtool("check", "config", `${copy}/prometheus.yml`), { status: 0, stderr: "" });
  t.has(promtool("check", "rules", `${copy}/panels.yml`), { status: 0, stderr: "" });
  t.has(promtool("check", "rules", `${copy}/wrong.yml`), { status: 1 }, "control");
  t.has(promtool("test", "rules", "alerts.test.yml", "fleet-alerts.test.yml"), { status: 0, stderr: "" });
});

test("a cluster serves every metric and label that is used", async (t) => {
  const cluster = await TestCluster.start(t, {
    asMachines: false,
    nodes: 1,
    zones: "a",
    backup: true,
    gateway: true,
  });
  const id = await cluster.leader();
  const pooler = new URL(cluster.url(id));
  pooler.port = String(cluster.node(id).ports.pooler);
  // An alarm has a series only while it is raised, and a pool only once it had a client.
  renameSync(paths.repository(cluster.dir), `${paths.repository(cluster.dir)}.away`);
  const headers = { authorization: `Bearer ${cluster.secret("api.token")}` };
  let served = "";
  const scrape = async (): Promise<void> => {
    await withClient(pooler.href, (client) => client.query("select 1"));
    if (lacking().every((each) => each.includes("cluster_suspended"))) {
      await askToSuspend(cluster, true);
      await untilSuspended(cluster);
    }
    served += await metricsOf(cluster, id);
    for (const { httpPort } of cluster.open.file.orchestrators) {
      served += await (await fetch(`http://127.0.0.1:${httpPort}/metrics`, { headers })).text();
    }
  };
  const lacking = () => [...alerts, ...panels].flatMap((query) => unserved(query, served));
  await poll(
    () =>
      scrape().then(
        () => lacking().length === 0,
        () => false,
      ),
    {
      what: "all metrics and labels",
      timeoutMs: 180_000,
      intervalMs: 1000,
      seen: () => `none of: ${lacking().join(", ")}`,
    },
  );
  t.same(
    unserved({ expr: 'sum by (a) (quorate_term{node!="b"}) + quorate_ter', text: "{{c}} {{node}}" }, served),
    ["quorate_term a=", "quorate_term c=", 'quorate_term node="b"', "quorate_ter"],
    "control",
  );
});
