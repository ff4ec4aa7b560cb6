/** The entry point of the command line. It runs a cached bundle of the sources if it can, and otherwise the sources. */
import { loadBundle } from "./bundle/load.ts";

type Program = typeof import("./run-program.ts");

const [word = "", ...others] = process.argv.slice(2);
const command = /^[a-z]{1,20}$/.test(word) ? word : "other";
const wantsHelp = others.includes("--help") || others.includes("-h");

// A stack trace should name the source files.
const bundled =
  process.env["QUORATE_DEBUG"] === undefined
    ? loadBundle<Program>(new URL("./run-program.ts", import.meta.url), wantsHelp ? "help" : command)
    : undefined;

if (bundled === undefined) {
  const { quickly } = await import("@quorate/common/quick-imports.ts");
  void quickly(async () => (await import("./run-program.ts")).runProgram());
} else {
  void bundled.runProgram();
}
