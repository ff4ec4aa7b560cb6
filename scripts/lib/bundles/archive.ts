/** Writes a bundle's directory as a reproducible .tar.gz, and checks and unpacks such a file. */
import { createReadStream, createWriteStream } from "node:fs";
import { mkdir, readFile, stat, writeFile } from "node:fs/promises";
import path from "node:path";
import { pipeline } from "node:stream/promises";
import { createGzip } from "node:zlib";
import { messageOf, run } from "@quorate/common";
import {
  type BundleManifest,
  bundleManifestSchema,
  isBundlePath,
  manifestFile,
  maxBundleBytes,
  maxUnpackedBytes,
} from "@quorate/config/internal/bundle.ts";
import { z } from "zod";
import { badSource, filesBelow } from "./contents.ts";

const tarOptions = { env: { LC_ALL: "C", TAR_OPTIONS: undefined }, timeoutMs: 300_000 };

async function assertSmallEnough(file: string, subject: string): Promise<void> {
  if ((await stat(file)).size > maxBundleBytes) {
    throw badSource(`${subject} exceeds ${maxBundleBytes / 1024 ** 2} MB, the maximum for a bundle.`);
  }
}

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

/** Nothing is written before every member has been checked. */
export async function unpack(file: string, tree: string): Promise<BundleManifest> {
  const notABundle = (why: string): Error =>
    badSource(
      `${file} is not a bundle: ${why}. If it holds an extension's source, unpack it and name the directory.`,
    );
  await assertSmallEnough(file, file);
  const common = ["--gzip", "--file", path.resolve(file), "--force-local"];
  const list = ["--list", "--verbose", "--numeric-owner", "--absolute-names", "--quoting-style=literal"];
  const listing = await run("tar", [...list, ...common], tarOptions).catch(() => {
    throw notABundle("it is no .tar.gz, or it is damaged");
  });
  const members = listing.stdout
    .trimEnd()
    .split("\n")
    .map((line) => {
      const [, size = "0", name = ""] = /^[-d]\S+ \S+ +(\d+) \S+ \S+ +(.*)$/.exec(line) ?? [];
      return { line, name, bytes: Number(size) };
    });
  if (!members.some(({ name }) => name === manifestFile)) {
    throw notABundle(`it has no ${manifestFile}`);
  }
  const stray = members.find(({ name }) => !isBundlePath(name));
  if (stray !== undefined) {
    throw notABundle(
      `it may hold only regular files in bin/, lib/ and share/, but has ${JSON.stringify(stray.line)}`,
    );
  }
  if (members.reduce((sum, { bytes }) => sum + bytes, 0) > maxUnpackedBytes) {
    throw notABundle(`its files exceed ${maxUnpackedBytes / 1024 ** 2} MB`);
  }
  await mkdir(tree, { recursive: true });
  await run(
    "tar",
    ["--extract", "--no-same-owner", "--no-same-permissions", "--directory", tree, ...common],
    tarOptions,
  );
  try {
    return bundleManifestSchema.parse(JSON.parse(await readFile(path.join(tree, manifestFile), "utf8")));
  } catch (error) {
    const why = error instanceof z.ZodError ? z.prettifyError(error) : messageOf(error);
    throw badSource(
      `The ${manifestFile} of ${file} is damaged, or a newer release of Quorate wrote it:\n${why}`,
    );
  }
}
