/**
 * node sidecar/src/main.ts --config FILE
 *
 * Started by root, it first becomes the node's user: a superuser of the database controls the node's files.
 *
 * A sidecar that died should be back soon, so compiled code is cached, by default beside its configuration. That must
 * be set up before anything else is imported.
 */
import { existsSync } from "node:fs";
import { enableCompileCache, flushCompileCache } from "node:module";
import { dirname, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";

const { values } = parseArgs({ strict: false, options: { config: { type: "string" } } });
const configFile = typeof values.config === "string" ? resolve(values.config) : "";
const serves = existsSync(configFile) && values["check"] !== true;

if (serves && process.getuid?.() === 0) {
  const { quickly } = await import("@quorate/common/quick-imports.ts");
  const { handOverNode } = await quickly(() => import("@quorate/config/node-owner.ts"));
  const { buildAddon, restartAs } = await import("@quorate/common/drop-root.ts");
  try {
    const user = await handOverNode(configFile);
    // This builds the addon for the node's gateway, which can't write to root's cache. After an upgrade nobody else
    // may have built it.
    buildAddon(fileURLToPath(new URL("../native", import.meta.resolve("@quorate/gateway/main.ts"))));
    flushCompileCache();
    const others = process.argv
      .slice(2)
      .filter((word) => word !== values.config && !word.startsWith("--config"));
    restartAs(user, ["--config", configFile, ...others]);
  } catch (error) {
    process.stderr.write(`quorate sidecar: ${error instanceof Error ? error.message : error}\n`);
    process.exit(2);
  }
}

const startedWithCache = process.env["NODE_COMPILE_CACHE"] !== undefined;
if (!startedWithCache && serves) {
  // The node's gateway inherits it.
  process.env["NODE_COMPILE_CACHE"] = resolve(dirname(configFile), "state", "compile-cache");
  enableCompileCache();
}

const { quickly } = await import("@quorate/common/quick-imports.ts");
const { runSidecar } = await quickly(() => import("./run.ts"));
const { startAgainIfCold } = await import("./warm-start.ts");
const { keepHeapSmall } = await import("@quorate/common");
// The cache is written now, because a sidecar that is killed doesn't get to write it at its exit.
flushCompileCache();
if (startedWithCache) {
  startAgainIfCold();
}
keepHeapSmall();
await runSidecar();
