/** Prepares the first start of a node, so that it is as quick as later ones. */
import path from "node:path";
import { postgresUser, run } from "@quorate/common";
import { type Launch, launchAs } from "@quorate/common/drop-root.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { sidecarMain } from "../local/programs.ts";

/** The sidecar's exit code if it gets no configuration. */
const exitUsage = 2;
const timeoutMs = 300_000;

/** For a node that runs as the caller. */
export const ownEnvironment = (dir: string): NodeJS.ProcessEnv => ({
  NODE_COMPILE_CACHE: nodePaths(dir).compileCache,
  ...process.env,
});

function sidecarWithoutNode(dir: string, bySystemd: boolean): Launch {
  const [user, command] = [postgresUser(), [process.execPath, sidecarMain]];
  if (user === undefined) {
    return { command, env: ownEnvironment(dir) };
  }
  if (!bySystemd) {
    return launchAs(user, command);
  }
  // As in quorate.service, where that script chooses the cache.
  const launch = launchAs(user, ["/usr/bin/quorate", "sidecar"]);
  return { ...launch, env: { ...launch.env, NODE_COMPILE_CACHE: undefined } };
}

/**
 * The first start of a sidecar and a gateway compiles them, and may have to copy the installation for the node's user.
 * This does that in advance, for a node whose start applications will wait for. It throws if the sidecar can't be loaded.
 */
export async function rehearseStart(dir: string, bySystemd: boolean): Promise<void> {
  const { command, env } = sidecarWithoutNode(path.resolve(dir), bySystemd);
  const [program = "", ...args] = command;
  await run(program, args, { cwd: "/", env, okCodes: [exitUsage], timeoutMs });
}
