/** npm run manifests: writes the chart's definitions, and the plain manifests that Helm makes of the chart. */
import { copyFileSync, writeFileSync } from "node:fs";
import { whyNoApiServer } from "@quorate/lab/kubernetes/programs.ts";
import { Command } from "commander";
import { copiedFiles, definitionsFile, definitionsText, plainFile, plainText } from "./manifests.ts";

new Command("npm run manifests").description("writes the generated files of deploy/kubernetes/").parse();

for (const { original, copy } of copiedFiles) {
  copyFileSync(original, copy);
}
const missing = await whyNoApiServer();
if (missing !== false) {
  throw new Error(missing);
}
writeFileSync(definitionsFile, definitionsText());
writeFileSync(plainFile, await plainText());
