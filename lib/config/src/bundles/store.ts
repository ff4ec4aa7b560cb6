/**
 * The bundles on one node, in the directory `bundles` of the node (docs/settings.md). All of it is a copy of what the
 * cluster has, so whatever is missing is fetched again.
 *
 *   SHA256.tar.gz   a bundle, whose bytes have been compared with its name
 *   SHA256/         the same, unpacked
 *   SHA256.tried    the installation with which it has passed its trial
 *   postgres/       the view from which PostgreSQL runs (view.ts)
 */
import { createHash } from "node:crypto";
import { createReadStream, existsSync } from "node:fs";
import { open, readdir, readFile, rename, rm } from "node:fs/promises";
import path from "node:path";
import { commonErrors, makeDirectoryDurable, syncDirectory } from "@quorate/common";
import { type BundleManifest, bundleManifestSchema, manifestFile, maxBundleBytes } from "../bundle.ts";
import { nodePaths } from "../node-paths.ts";
import { unpack } from "./unpack.ts";

export type Piece = { readonly data: Buffer; readonly totalBytes: number };
/** Returns the piece of a bundle's file that begins at this offset. */
export type PieceReader = (start: number) => Promise<Piece>;

/** Of one message between nodes, and of one row. */
const pieceBytes = 2 ** 20;

export async function readPiece(file: string, start: number): Promise<Piece> {
  await using handle = await open(file, "r");
  const { buffer, bytesRead } = await handle.read(Buffer.alloc(pieceBytes), 0, pieceBytes, start);
  return { data: buffer.subarray(0, bytesRead), totalBytes: (await handle.stat()).size };
}

/** Calls `take` with each piece, in their order. */
export async function forEachPiece(
  read: PieceReader,
  take: (piece: Piece, start: number) => Promise<unknown>,
): Promise<void> {
  for (let start = 0, total = 1; start < total;) {
    const piece = await read(start);
    if (piece.data.length === 0 || piece.totalBytes > maxBundleBytes) {
      throw commonErrors.error(
        "bad_bundle_source",
        `the file is not a bundle: it is empty, cut short, or larger than ${maxBundleBytes / 1024 ** 2} MB`,
      );
    }
    await take(piece, start);
    [start, total] = [start + piece.data.length, piece.totalBytes];
  }
}

export async function checksumOf(file: string): Promise<string> {
  const hash = createHash("sha256");
  for await (const chunk of createReadStream(file)) {
    hash.update(chunk);
  }
  return hash.digest("hex");
}

/** Calls that write must not overlap. */
export class BundleStore {
  readonly directory: string;
  readonly view: string;

  constructor(nodeDir: string) {
    this.directory = nodePaths(nodeDir).bundles;
    this.view = path.join(this.directory, "postgres");
  }

  fileOf(sha256: string): string {
    return path.join(this.directory, `${sha256}.tar.gz`);
  }

  treeOf(sha256: string): string {
    return path.join(this.directory, sha256);
  }

  triedFileOf(sha256: string): string {
    return path.join(this.directory, `${sha256}.tried`);
  }

  has(sha256: string): boolean {
    return existsSync(this.fileOf(sha256));
  }

  /** A file that has been damaged on the disk is removed instead of being passed on, so that it is fetched again. */
  async read(sha256: string, start: number): Promise<Piece> {
    const file = this.fileOf(sha256);
    if (start === 0 && (await checksumOf(file)) !== sha256) {
      await rm(file, { force: true });
      throw new Error(`${file} was damaged`);
    }
    return readPiece(file, start);
  }

  /** The file gets its name with the last piece, if its checksum is right. */
  async put(sha256: string, start: number, { data, totalBytes }: Piece): Promise<void> {
    const draft = `${this.fileOf(sha256)}.new`;
    const end = start + data.length;
    if (end > Math.min(totalBytes, maxBundleBytes)) {
      throw commonErrors.error("bad_bundle_source", `the bundle ${sha256} is too large`);
    }
    await makeDirectoryDurable(this.directory, 0o755);
    await using handle = await open(draft, start === 0 ? "w" : "r+", 0o644);
    await handle.write(data, 0, data.length, start);
    if (end < totalBytes) {
      return;
    }
    await handle.sync();
    if ((await checksumOf(draft)) !== sha256) {
      await rm(draft);
      throw commonErrors.error(
        "bad_bundle_source",
        `the bytes of the bundle ${sha256} have another checksum`,
      );
    }
    await rename(draft, this.fileOf(sha256));
    await syncDirectory(this.directory);
  }

  receive(sha256: string, read: PieceReader): Promise<void> {
    return forEachPiece(read, (piece, start) => this.put(sha256, start, piece));
  }

  /** Unpacks the file unless that has been done. The directory appears only when all of it is on disk. */
  async unpacked(sha256: string, shownAs = "the file"): Promise<BundleManifest> {
    const tree = this.treeOf(sha256);
    if (!existsSync(path.join(tree, manifestFile))) {
      const draft = `${tree}.new`;
      await Promise.all([draft, tree].map((each) => rm(each, { recursive: true, force: true })));
      await this.read(sha256, 0);
      await unpack(this.fileOf(sha256), draft, shownAs);
      for (const name of [".", ...(await readdir(draft, { recursive: true }))]) {
        await using handle = await open(path.join(draft, name), "r");
        await handle.sync();
      }
      await rename(draft, tree);
      await syncDirectory(this.directory);
    }
    return bundleManifestSchema.parse(JSON.parse(await readFile(path.join(tree, manifestFile), "utf8")));
  }

  /** Removes the files of all other bundles. */
  async keepOnly(kept: ReadonlySet<string>): Promise<void> {
    for (const name of existsSync(this.directory) ? await readdir(this.directory) : []) {
      if (/^[0-9a-f]{64}/.test(name) && !kept.has(name.slice(0, 64))) {
        await rm(path.join(this.directory, name), { recursive: true, force: true });
      }
    }
  }
}
