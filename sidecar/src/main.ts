/**
 * node sidecar/src/main.ts --config FILE
 *
 * A sidecar that died should be back soon, so compiled code is cached, by default beside its configuration. That must
 * be set up before anything else is imported.
 */
import { existsSync } from "node:fs";
import { enableCompileCache, flushCompileCache } from "node:module";
import { dirname, resolve } from "node:path";

const configFile = process.argv[process.argv.indexOf("--config") + 1];
const startedWithCache = process.env["NODE_COMPILE_CACHE"] !== undefined;
if (
  !startedWithCache &&
  configFile !== undefined &&
  process.argv.includes("--config") &&
  existsSync(configFile)
) {
  // The node's gateway inherits it.
  process.env["NODE_COMPILE_CACHE"] = resolve(dirname(configFile), "state", "compile-cache");
  enableCompileCache();
}

const { runSidecar } = await import("./run.ts");
const { startAgainIfCold } = await import("./warm-start.ts");
const { keepHeapSmall } = await import("@quorate/common");
// Now, not at the exit: there may be none.
flushCompileCache();
if (startedWithCache) {
  startAgainIfCold();
}
keepHeapSmall();
await runSidecar();
