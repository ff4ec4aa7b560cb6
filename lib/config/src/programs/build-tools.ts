/** Installs the compiler and the headers. The launcher does that before any library can be loaded, so its code is a program. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { text } from "node:stream/consumers";
import { commonErrors } from "@quorate/common";
import { repoRoot } from "./root.ts";

export async function installBuildTools(): Promise<void> {
  const program = path.join(repoRoot, "scripts/lib/system-main.js");
  const child = spawn(process.execPath, [program], { stdio: ["ignore", "pipe", "inherit"] });
  const [reason, [code]] = await Promise.all([text(child.stdout), once(child, "close")]);
  if (code !== 0) {
    throw commonErrors.error("no_build_tools", reason || "the system packages could not be installed");
  }
}
