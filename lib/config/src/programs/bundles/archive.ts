/** Writes a bundle's directory as a reproducible .tar.gz. */
import { createReadStream, createWriteStream } from "node:fs";
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { pipeline } from "node:stream/promises";
import { createGzip } from "node:zlib";
import { run } from "@quorate/common";
import { type BundleManifest, manifestFile } from "../../bundle.ts";
import { assertSmallEnough, tarOptions, unpack } from "../../bundles/unpack.ts";
import { filesBelow } from "./contents.ts";

export { unpack };

/** The same files give the same bytes, because the archive has no times or owners, and a fixed order. */
export async function pack(tree: string, manifest: BundleManifest, file: string): Promise<void> {
  const names = [manifestFile, ...(await filesBelow(tree))];
  await writeFile(path.join(tree, manifestFile), `${JSON.stringify(manifest, null, 2)}\n`);
  const plain = `${file}.tar`;
  const fixed = [
    "--format=gnu",
    "--mtime=@0",
    "--owner=0",
    "--group=0",
    "--numeric-owner",
    "--mode=u=rwX,go=rX",
  ];
  const args = ["--create", "--file", plain, "--directory", tree, ...fixed, "--null", "--files-from=-"];
  await run("tar", args, { ...tarOptions, input: names.join("\0") });
  await pipeline(createReadStream(plain), createGzip(), createWriteStream(file, { mode: 0o644 }));
  await assertSmallEnough(file, `${manifest.name} ${manifest.version}`);
}
