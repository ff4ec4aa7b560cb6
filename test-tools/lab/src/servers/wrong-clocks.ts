/** Nodes whose PostgreSQL has a wrong clock (wrong-clocks.c). */
import { existsSync, renameSync, writeFileSync } from "node:fs";
import { chmod } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";

/** Builds the library in this directory, and returns the environment in which a cluster must start. */
export async function wrongClocksEnvironment(directory: string): Promise<NodeJS.ProcessEnv> {
  const library = path.join(directory, "wrong-clocks.so");
  await run("cc", [
    "-O2",
    "-shared",
    "-fPIC",
    "-o",
    library,
    path.join(import.meta.dirname, "wrong-clocks.c"),
  ]);
  await chmod(library, 0o755);
  return { LD_PRELOAD: library };
}

/** `node`: its directory. Servers have mapped the file, so it is never empty, and never replaced. */
export function setClock(node: string, aheadMs: number): void {
  const file = path.join(node, "clock");
  const bytes = Buffer.alloc(8);
  bytes.writeBigInt64LE(BigInt(Math.round(aheadMs * 1_000)));
  if (existsSync(file)) {
    writeFileSync(file, bytes, { flag: "r+" });
  } else {
    writeFileSync(`${file}.new`, bytes, { mode: 0o644 });
    renameSync(`${file}.new`, file);
  }
}
