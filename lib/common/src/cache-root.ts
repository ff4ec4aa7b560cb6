/** Where built programs are kept. All installations of one user share the directory. */
import { homedir } from "node:os";
import path from "node:path";

export function cacheRoot(): string {
  const chosen = process.env["QUORATE_CACHE_DIR"];
  if (chosen !== undefined && chosen !== "") {
    return path.resolve(chosen);
  }
  if (process.getuid?.() === 0) {
    return "/var/cache/quorate";
  }
  const base = process.env["XDG_CACHE_HOME"] ?? path.join(homedir(), ".cache");
  return path.join(base, "quorate");
}
