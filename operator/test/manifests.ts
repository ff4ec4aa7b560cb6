/** What the generated files of deploy/kubernetes/ must hold. */
import path from "node:path";
import { run } from "@quorate/common";
import { searchPath } from "@quorate/lab/kubernetes/programs.ts";
import { stringify } from "yaml";
import { definitions } from "../src/definitions.ts";

export const chart = path.resolve(import.meta.dirname, "../../deploy/kubernetes/chart");
export const definitionsFile = path.join(chart, "crds/definitions.yaml");
export const plainFile = path.join(chart, "../operator.yaml");

/** Helm reads only files within the chart, so it has copies of these files of deploy/monitoring/. */
export const copiedFiles = ["alerts.yml", "dashboard.json"].map((name) => ({
  original: path.join(chart, "../../monitoring", name),
  copy: path.join(chart, "files", name),
}));

const header = '# Made by "npm run manifests". docs/kubernetes.md says how to install it.\n';

export const definitionsText = (): string =>
  header +
  definitions.map((each) => stringify(each, { lineWidth: 0, aliasDuplicateObjects: false })).join("---\n");

export async function plainText(): Promise<string> {
  const args = ["template", "quorate", chart, "--namespace=quorate", "--set=image=QUORATE_IMAGE"];
  const { stdout } = await run("helm", args, { env: { PATH: searchPath() } });
  const namespace = stringify({ apiVersion: "v1", kind: "Namespace", metadata: { name: "quorate" } });
  return header + namespace + stdout.replaceAll(/^(# Source: .*)?\n/gm, "");
}
