/**
 * Packages from snapshot.debian.org, which keeps every file that Debian has ever published under its SHA-1. So they
 * can be had after the archive has moved on, and on a system whose apt knows no Debian.
 */
import { createHash } from "node:crypto";
import { writeFile } from "node:fs/promises";
import path from "node:path";

export type PinnedDeb = { readonly name: string; readonly sha1: string; readonly sha256: string };

const downloadTimeoutMs = 300_000;

/** Downloads them into `directory`, and returns their paths. */
export async function pinnedDebs(
  debs: readonly PinnedDeb[],
  directory: string,
  origin = "https://snapshot.debian.org",
): Promise<string[]> {
  // One after the other, because that service limits the rate of requests.
  for (const { name, sha1, sha256 } of debs) {
    const response = await fetch(`${origin}/file/${sha1}`, {
      signal: AbortSignal.timeout(downloadTimeoutMs),
    });
    if (!response.ok) {
      throw new Error(`${name}: HTTP status ${response.status}`);
    }
    const bytes = await response.bytes();
    const actual = createHash("sha256").update(bytes).digest("hex");
    if (actual !== sha256) {
      throw new Error(`${name} has the sha256 ${actual}, expected ${sha256}`);
    }
    await writeFile(path.join(directory, name), bytes);
  }
  return debs.map(({ name }) => path.join(directory, name));
}
