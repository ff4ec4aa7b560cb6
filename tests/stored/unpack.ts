/** Takes a format's clusters out of their archive. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  chmodSync,
  createReadStream,
  globSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { pipeline } from "node:stream/promises";
import { constants, createZstdDecompress } from "node:zlib";
import { checkPostgresUser } from "@quorate/control/upgrades/installation.ts";
import type { Test } from "tap";
import { archives, madeIn, nameOf, type Stored, windowLog } from "./archive.ts";

/** Returns the directory that has them. For root the files keep their owners, and any other user gets them all. */
export async function unpack(test: Test, format: number, clusters: readonly Stored[]): Promise<string> {
  checkPostgresUser();
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  chmodSync(dir, 0o755);
  test.teardown(() => rmSync(dir, { recursive: true, force: true }));
  const file = path.join(import.meta.dirname, archives[format] ?? "");
  const tar = spawn(
    "tar",
    ["--extract", "--preserve-permissions", "--ignore-zeros", "--file=-", ...clusters.map(nameOf)],
    {
      cwd: dir,
      stdio: ["pipe", "ignore", "inherit"],
    },
  );
  const decompress = createZstdDecompress({
    chunkSize: 2 ** 20,
    params: { [constants.ZSTD_d_windowLogMax]: windowLog },
  });
  const [[code]] = await Promise.all([
    once(tar, "exit"),
    pipeline(createReadStream(file), decompress, tar.stdin),
  ]);
  if (code !== 0) {
    throw new Error(`tar could not unpack ${file}`);
  }
  // That is what a person does who moves a cluster. Quorate itself replaces the paths of the programs.
  for (const name of globSync(`${dir}/**/{cluster,sidecar,gateway,orchestrator,shards}.json`)) {
    writeFileSync(name, readFileSync(name, "utf8").replaceAll(madeIn, dir));
  }
  return dir;
}
