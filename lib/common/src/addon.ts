/** Builds a Node addon from a directory of C files, with the system's compiler. The file is named by their hash. */
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { chmodSync, existsSync, readdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import path from "node:path";
import { cacheRoot } from "./cache-root.ts";

export type AddonBuild = { readonly file: string } | { readonly reason: string };

const flags = ["-std=gnu2x", "-O2", "-Wall", "-Wextra", "-fPIC", "-shared", "-fvisibility=hidden"];

/** Finds it in `sources`/build, where the Debian package has it, or else in `directory`; or makes it there. */
export function buildAddon(sources: string, directory = path.join(cacheRoot(), "native")): AddonBuild {
  if (process.platform !== "linux") {
    return { reason: `it needs epoll, and this is ${process.platform}` };
  }
  try {
    const hash = createHash("sha256");
    const names = readdirSync(sources).filter((name) => /\.[ch]$/.test(name));
    for (const name of names.sort()) {
      hash.update(readFileSync(path.join(sources, name)));
    }
    const name = `batch-${process.arch}-${hash.digest("hex").slice(0, 12)}.node`;
    const file = path.join(directory, name);
    const found = [path.join(sources, "build", name), file].find(existsSync);
    if (found !== undefined) {
      return { file: found };
    }
    // Not by mkdirSync: every user must get in, and a thread can't change its umask.
    execFileSync("sh", ["-c", 'umask 022; mkdir -p "$1"', "sh", directory], { stdio: "ignore" });
    const draft = `${file}.${process.pid}`;
    const inputs = names.filter((each) => each.endsWith(".c")).map((each) => path.join(sources, each));
    try {
      execFileSync(process.env["CC"] ?? "cc", [...flags, "-o", draft, ...inputs], {
        stdio: ["ignore", "ignore", "pipe"],
        timeout: 120_000,
      });
      chmodSync(draft, 0o755);
      renameSync(draft, file);
    } finally {
      rmSync(draft, { force: true });
    }
    return { file };
  } catch (error) {
    return { reason: error instanceof Error ? (error.message.split("\n")[0] ?? "") : String(error) };
  }
}
