/** From what an operator has named to a bundle that the leader of each shard has among its files. */
import { existsSync, statSync } from "node:fs";
import { appendFile, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { commonErrors } from "@quorate/common";
import { checksumOf, forEachPiece, type PieceReader, readPiece } from "@quorate/config/bundles/store.ts";
import { catalogue, findInCatalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { type BundleContents, manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress, leaderNode } from "../deployment/observe.ts";
import { bad } from "../error-codes.ts";
import { say } from "../report.ts";
import { postgresPrograms } from "../upgrades/installation.ts";

/** The PostgreSQL that a bundle is for. */
export type ForPrograms = {
  readonly major: number;
  /** On the nodes, if it isn't the one that they run or that their package has. */
  readonly binDir?: string | undefined;
  /** On this machine, if it is known. Otherwise it is found or built when something has to be compiled. */
  readonly localBinDir?: string | undefined;
};

/** Unpacking and trying a large bundle on a busy machine. */
export const bundleTimeoutMs = 600_000;

/** Returns the name that a bundle gets if `source` is in the catalogue. */
export const cataloguedName = (source: string): string | undefined => findInCatalogue(source)?.name;

/** Returns the name in the catalogue, or else the absolute path. It refuses what is neither. */
export function checkSource(source: string): string {
  const name = cataloguedName(source);
  if (name === undefined && !existsSync(source)) {
    throw commonErrors.error(
      "bad_bundle_source",
      `${JSON.stringify(source)} is neither a file, a directory nor a name of the catalogue, which has ${catalogue.map((each) => each.name).join(", ")}. PostgreSQL's own extensions need only CREATE EXTENSION. For any other one, give the path of its .deb or of its source directory.`,
    );
  }
  return name ?? path.resolve(source);
}

/** Returns the commands that give a cluster these SQL extensions. Their names come from another server. Pure. */
export function commandsToAdd(extensions: readonly string[]): string[] {
  const commands = extensions.map((extension) => {
    const entry = catalogue.find((each) => each.extensions.includes(extension));
    return entry === undefined
      ? `quorate extension add PATH    # of the .deb or the source directory of ${JSON.stringify(extension)}`
      : `quorate extension add ${entry.name}`;
  });
  return [...new Set(commands)];
}

function upload(address: string, sha256: string, read: PieceReader): Promise<void> {
  let toldMs = performance.now();
  return forEachPiece(read, async ({ data, totalBytes }, start) => {
    await manage(address, "putBundle", { sha256, start, totalBytes, data: data.toString("base64") });
    if (performance.now() - toldMs > 5_000) {
      toldMs = performance.now();
      say(`sent ${Math.floor((100 * (start + data.length)) / totalBytes)} % of the bundle`);
    }
  });
}

/** Only a name or a directory needs PostgreSQL and a compiler on this machine. */
async function makeFile(source: string, { major, localBinDir }: ForPrograms): Promise<string> {
  const isFile = path.isAbsolute(source) && statSync(source).isFile();
  if (isFile && !source.endsWith(".deb")) {
    return source;
  }
  const { makeBundle, makeBundleFromDeb } = await import("@quorate/config/programs/bundles/make.ts");
  if (isFile) {
    return (await makeBundleFromDeb(source, major)).file;
  }
  let last = "";
  const progress = (stage: string): void => {
    if (stage !== last) {
      last = stage;
      say(stage);
    }
  };
  const prefix = path.dirname(localBinDir || (await postgresPrograms(major)));
  return (await makeBundle(source, { prefix, progress })).file;
}

async function open(address: string, sha256: string, shownAs: string): Promise<BundleContents> {
  return manage(address, "openBundle", { sha256, shownAs }, bundleTimeoutMs).catch(async (error: unknown) => {
    await manage(address, "dropBundle", { sha256 }).catch(() => undefined);
    throw error;
  });
}

async function send(address: string, file: string, shownAs: string): Promise<BundleContents> {
  const sha256 = await checksumOf(file);
  await upload(address, sha256, (start) => readPiece(file, start));
  return open(address, sha256, shownAs);
}

const readerAt =
  (address: string, sha256: string): PieceReader =>
  async (start) => {
    const piece = await manage(address, "readBundle", { sha256, start });
    return { data: Buffer.from(piece?.data ?? "", "base64"), totalBytes: piece?.totalBytes ?? 0 };
  };

export type BringOptions = {
  /** Only a bundle of the nodes' installation is taken. */
  readonly prebuilt?: boolean;
  /** Returns the libraries that the bundle should preload, if the operator decides that. */
  readonly preloadOf?: (bundle: BundleContents) => readonly string[];
};

/**
 * `source` is a result of checkSource(). A bundle that comes with the leader's installation is preferred, because it
 * fits the nodes whatever this machine is.
 */
export async function bringToLeader(
  home: Shard,
  source: string,
  programs: ForPrograms,
  { prebuilt = false, preloadOf }: BringOptions = {},
): Promise<BundleContents> {
  const { major, binDir } = programs;
  let address = grpcAddress(await leaderNode(home));
  const shipped = path.isAbsolute(source)
    ? null
    : await manage(address, "takePrebuiltBundle", { name: source, major, binDir }, bundleTimeoutMs);
  if (shipped !== null) {
    return open(address, shipped, source);
  }
  if (prebuilt) {
    throw bad(
      `the nodes' installation has no prebuilt ${source} for PostgreSQL ${major}. Add it from a machine that can compile it, or from a .deb or a bundle file (docs/extensions.md)`,
    );
  }
  const file = await makeFile(source, programs);
  address = grpcAddress(await leaderNode(home));
  const bundle = await send(address, file, source);
  const preload = preloadOf?.(bundle) ?? [];
  if (preload.every((name) => bundle.preload.includes(name))) {
    return bundle;
  }
  await manage(address, "dropBundle", { sha256: bundle.sha256 });
  const unknown = preload.find((name) => !bundle.modules.includes(name));
  if (unknown !== undefined) {
    const has = bundle.modules.join(", ") || "none";
    throw bad(`--preload ${unknown}: ${bundle.name} has no such library. It has: ${has}`);
  }
  const { withPreload } = await import("@quorate/config/programs/bundles/make.ts");
  return send(address, (await withPreload(file, [...new Set([...bundle.preload, ...preload])])).file, source);
}

/** Replaces `bundle` among the leader's files with a copy that also has these libraries of `old`. */
export async function addLibraries(
  home: Shard,
  bundle: BundleContents,
  old: BundleContents,
  libraries: readonly string[],
): Promise<BundleContents> {
  await copyBundle(home, home, old.sha256);
  const address = grpcAddress(await leaderNode(home));
  const work = await mkdtemp(path.join(tmpdir(), "quorate-bundle-"));
  const download = async ({ sha256 }: BundleContents): Promise<string> => {
    const file = path.join(work, `${sha256}.tar.gz`);
    await forEachPiece(readerAt(address, sha256), ({ data }) => appendFile(file, data));
    return file;
  };
  try {
    const { withLibraries } = await import("@quorate/config/programs/bundles/make.ts");
    const { file } = await withLibraries(await download(bundle), await download(old), libraries);
    return await send(address, file, bundle.name);
  } finally {
    await rm(work, { recursive: true, force: true });
    await manage(address, "dropBundle", { sha256: bundle.sha256 }).catch(() => undefined);
  }
}

/** Gives the leader of `to` a bundle that a node of `from` has. The other nodes fetch it from their leader. */
export async function copyBundle(from: Shard, to: Shard, sha256: string): Promise<void> {
  const target = grpcAddress(await leaderNode(to));
  const holder = async (address: string): Promise<string> =>
    (await manage(address, "readBundle", { sha256, start: 0 })) === null ? Promise.reject() : address;
  if (await holder(target).catch(() => false)) {
    return;
  }
  const source = await Promise.any(from.file.nodes.map(grpcAddress).map(holder)).catch(() => {
    throw bad(`no node of ${from.file.cluster} has the bundle ${sha256}: see "quorate extension list"`);
  });
  await upload(target, sha256, readerAt(source, sha256));
}
