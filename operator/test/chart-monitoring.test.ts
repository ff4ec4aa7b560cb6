/** The chart's PodMonitors, alert rules and dashboard. */
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { searchPath } from "@quorate/lab/kubernetes/programs.ts";
import { test } from "tap";
import { parse, parseAllDocuments } from "yaml";
import { labels } from "../src/names.ts";
import { chart, copiedFiles } from "./manifests.ts";

const read = (file: string): string => readFileSync(file, "utf8");
const helm = (...args: string[]) =>
  spawnSync("helm", args, { env: { PATH: searchPath() }, encoding: "utf8" });
const template = (...values: string[]) =>
  helm("template", "quorate", chart, "--set=image=x", ...values.map((value) => `--set=monitoring.${value}`));
const objectsOf = (...values: string[]) =>
  parseAllDocuments(template(...values).stdout).map((each) => each.toJS());

test("the chart has the present alerts and dashboard", async (t) => {
  for (const { original, copy } of copiedFiles) {
    t.equal(read(copy), read(original), 'run "npm run manifests"');
  }
});

test("the chart installs them when it is asked to", {
  skip: helm("version").error !== undefined && "needs helm",
}, async (t) => {
  const usual = objectsOf().length;
  const all = objectsOf(
    "rules=true",
    "dashboard=true",
    "labels.release=prom",
    "clusters[0].name=shop",
    "clusters[0].namespace=eu",
  );
  const ofKind = (wanted: string) => all.find(({ kind }) => kind === wanted);
  const [rules = "", dashboard] = copiedFiles.map(({ original }) => read(original));
  t.equal(all.length, usual + 3);
  t.same(ofKind("PrometheusRule").spec, parse(rules));
  t.same(ofKind("ConfigMap").data, { "quorate.json": dashboard });
  t.same(ofKind("ConfigMap").metadata.labels, { grafana_dashboard: "1", release: "prom" });
  t.has(ofKind("PodMonitor"), {
    metadata: { namespace: "eu", labels: { release: "prom" } },
    spec: {
      selector: { matchLabels: { [labels.cluster]: "shop" }, matchExpressions: [{ key: labels.part }] },
      podMetricsEndpoints: [{ authorization: { credentials: { name: "shop-gateway", key: "monitoring" } } }],
    },
  });
  t.match(template("clusters[0].name=shop").stderr, "needs a namespace");
  const reused = helm("template", "quorate", chart, "--set=image=x", "--set=monitoring=null");
  t.same(
    [reused.stderr, reused.stdout],
    ["", template().stdout],
    "--reuse-values from 0.2 has no such values",
  );
});
