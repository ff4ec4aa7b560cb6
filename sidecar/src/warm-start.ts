/**
 * Node loads its compiler of TypeScript when a source file isn't in the cache, and never frees these 17 MB. That happens
 * at the first start of a release, which may then run for months.
 */
import { spawnSync } from "node:child_process";
import { gatewayMain } from "./pooler/pooler.ts";

const fillTimeoutMs = 30_000;
const marker = "QUORATE_WARM_PID";

function hasLoadedCompiler(): boolean {
  const { moduleLoadList = [] } = process as { moduleLoadList?: string[] };
  return moduleLoadList.some((name) => name.includes("amaro"));
}

/**
 * Puts the gateway into the cache, too, and replaces this process. It does so only once, because the cache may not be
 * writable.
 */
export function startAgainIfCold(): void {
  if (!hasLoadedCompiler() || process.env[marker] === String(process.pid)) {
    return;
  }
  spawnSync(process.execPath, [gatewayMain, "--help"], { stdio: "ignore", timeout: fillTimeoutMs });
  process.removeAllListeners("warning"); // Node calls execve experimental
  const command = [process.execPath, ...process.execArgv, ...process.argv.slice(1)];
  process.execve?.(process.execPath, command, { ...process.env, [marker]: String(process.pid) });
}
