/** npm run manifests: writes the chart's definitions, and the plain manifests that Helm makes of the chart. */
import { writeFileSync } from "node:fs";
import { whyNoApiServer } from "@quorate/lab/kubernetes/programs.ts";
import { definitionsFile, definitionsText, plainFile, plainText } from "../test/manifests.ts";

const missing = await whyNoApiServer();
if (missing !== false) {
  throw new Error(missing);
}
writeFileSync(definitionsFile, definitionsText());
writeFileSync(plainFile, await plainText());
