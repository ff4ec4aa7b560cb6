/** The patches that fix faults of PostgreSQL itself, each with its test (extension/patches/tests/README.md). */
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { type Patch, readChanges } from "@quorate/config/programs/postgres/plan.ts";
import { newestRelease } from "@quorate/config/programs/postgres/release.ts";

export const fixTestsIn = (root: string): string => path.join(root, "extension/patches/tests");

/** No test can show these without a clock or an injection point. Their pages say why. */
const withoutTest = ["0037", "0084"];

/** A part of a patch that adds a file. */
export function newFile(file: string, content: Uint8Array): string {
  const lines = Buffer.from(content).toString("utf8").replace(/\n$/, "").split("\n");
  return [
    `diff --git a/${file} b/${file}`,
    "new file mode 100644",
    "--- /dev/null",
    `+++ b/${file}`,
    `@@ -0,0 +1,${lines.length} @@`,
    ...lines.map((line) => `+${line}`),
    "",
  ].join("\n");
}

/** Each applies alone to the stock source of the default release, and adds its test to src/test/recovery. */
export function readFixes(root: string): Patch[] {
  const tests = readdirSync(fixTestsIn(root)).filter((name) => name.endsWith(".pl"));
  return readChanges(root, newestRelease.major).patches.flatMap(({ name, content }) => {
    const number = name.slice(0, 4);
    const test = tests.find((each) => each.startsWith(number));
    if (test === undefined) {
      return withoutTest.includes(number) ? [{ name, content }] : [];
    }
    const added = newFile(`src/test/recovery/t/${test}`, readFileSync(path.join(fixTestsIn(root), test)));
    return [{ name, content: Buffer.concat([content, Buffer.from(added)]) }];
  });
}
