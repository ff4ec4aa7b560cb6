/** Packs the Helm chart. A packed chart is a plain tar file, so Helm is only needed to check it. */
import { readFile } from "node:fs/promises";
import path from "node:path";
import { call, copy } from "../deb-files.ts";
import { repoRoot } from "../repo.ts";
import { type Artifact, gzipCommand, neutralTar, succeeds, type Workplace } from "./part.ts";

const chart = "deploy/kubernetes/chart";

export async function checkChartVersion(version: string): Promise<void> {
  const lines = (await readFile(path.join(repoRoot, chart, "Chart.yaml"), "utf8")).split("\n");
  if (!["version", "appVersion"].every((field) => lines.includes(`${field}: ${version}`))) {
    throw new Error(`set version and appVersion in ${chart}/Chart.yaml to ${version}, as in package.json`);
  }
}

export async function makeChart(version: string, { out, work, progress }: Workplace): Promise<Artifact> {
  // The npm package has the name that Helm would choose.
  const file = path.resolve(out, `quorate-chart-${version}.tgz`);
  await copy(path.join(repoRoot, chart), path.join(work, "quorate"));
  await call(
    work,
    "tar",
    "-cf",
    file,
    "-I",
    gzipCommand(false),
    ...neutralTar,
    "--mode=u=rwX,go=rX",
    "quorate",
  );
  if (!(await succeeds("helm", "version"))) {
    progress("Helm is not on the PATH, so the chart is packed without a check");
    return { file, description: "The operator's Helm chart. Helm was not there to check it." };
  }
  progress("checking it with Helm");
  const values = ["--set", `image=quorate:${version},monitoring.rules=true,monitoring.dashboard=true`];
  await call(work, "helm", "lint", "--strict", file, ...values);
  await call(work, "helm", "template", "quorate", file, "--include-crds", ...values);
  return { file, description: "The operator's Helm chart, checked with `helm lint` and `helm template`." };
}
