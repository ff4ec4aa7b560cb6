/** Checks and unpacks a bundle's file. It may come from anywhere, so no member may lead out of its directory. */
import { mkdir, readFile, stat } from "node:fs/promises";
import path from "node:path";
import { commonErrors, messageOf, run } from "@quorate/common";
import { z } from "zod";
import {
  type BundleManifest,
  bundleManifestSchema,
  isBundlePath,
  manifestFile,
  maxBundleBytes,
  maxUnpackedBytes,
} from "../bundle.ts";

const badSource = (message: string): Error => commonErrors.error("bad_bundle_source", message);

export const tarOptions = { env: { LC_ALL: "C", TAR_OPTIONS: undefined }, timeoutMs: 300_000 };

export async function assertSmallEnough(file: string, subject: string): Promise<void> {
  if ((await stat(file)).size > maxBundleBytes) {
    throw badSource(`${subject} exceeds ${maxBundleBytes / 1024 ** 2} MB, the maximum for a bundle.`);
  }
}

/** Nothing is written before every member has been checked. */
export async function unpack(file: string, tree: string, shownAs = file): Promise<BundleManifest> {
  const notABundle = (why: string): Error =>
    badSource(
      `${shownAs} is not a bundle: ${why}. If it holds an extension's source, unpack it and name the directory.`,
    );
  await assertSmallEnough(file, shownAs);
  const common = ["--gzip", "--file", path.resolve(file), "--force-local"];
  const list = ["--list", "--verbose", "--numeric-owner", "--absolute-names", "--quoting-style=literal"];
  const listing = await run("tar", [...list, ...common], tarOptions).catch(() => {
    throw notABundle("it is no .tar.gz, or it is incomplete or damaged. Download or copy it again");
  });
  const members = listing.stdout
    .trimEnd()
    .split("\n")
    .map((line) => {
      const [, size = "0", name = ""] = /^[-d]\S+ \S+ +(\d+) \S+ \S+ +(\S[^\n]*)$/.exec(line) ?? [];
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
      `The ${manifestFile} of ${shownAs} is damaged, or a newer release of Quorate wrote it:\n${why}`,
    );
  }
}
