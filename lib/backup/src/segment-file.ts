/** Reads one segment of WAL from the repository. Unlike `archive-get`, that needs no data directory. */
import { promisify } from "node:util";
import { gunzip, zstdDecompress } from "node:zlib";
import { messageOf } from "@quorate/common";
import { directoryOf, segmentFilePattern } from "./archive-listing.ts";
import { type CommandOptions, logToStderr, type Pgbackrest } from "./pgbackrest.ts";

export type ArchivePlace = {
  readonly pgbackrest: Pick<Pgbackrest, "command">;
  readonly stanza: string;
  readonly archiveId: string;
};

const decompressors: Readonly<Record<string, (bytes: Buffer) => Promise<Buffer>>> = {
  "": async (bytes) => bytes,
  ".zst": promisify(zstdDecompress),
  ".gz": promisify(gunzip),
};

/** `file`: as it is listed, with its checksum. `what`: the work, for errors. "gone": since it was listed. */
export async function readSegmentFile(
  { pgbackrest, stanza, archiveId }: ArchivePlace,
  file: string,
  what: string,
  options: Pick<CommandOptions, "signal" | "niceness" | "idleTimeoutMs"> = {},
): Promise<Buffer | "gone" | "damaged" | "compressed in an unknown way"> {
  const [, name = "", checksum, extension = ""] = segmentFilePattern.exec(file) ?? [];
  const decompress = decompressors[extension];
  if (decompress === undefined) {
    return "compressed in an unknown way";
  }
  const chunks: Buffer[] = [];
  try {
    await pgbackrest.command(
      what,
      ["repo-get", ...logToStderr, `archive/${stanza}/${archiveId}/${directoryOf(name)}/${file}`],
      { ...options, onStdout: (chunk) => chunks.push(chunk) },
    );
  } catch (error) {
    if (/info file/.test(messageOf(error))) {
      throw error;
    }
    if (/missing file/.test(messageOf(error))) {
      return "gone";
    }
    // The key has opened the list of backups, so it is this file that can't be decrypted.
    if (/unable to flush|cipher header/.test(messageOf(error))) {
      return "damaged";
    }
    throw error;
  }
  // Both run outside of the main thread.
  const contents = await decompress(Buffer.concat(chunks)).catch(() => Buffer.alloc(0));
  const digest = await crypto.subtle.digest("SHA-1", contents as Uint8Array<ArrayBuffer>);
  return Buffer.from(digest).toString("hex") === checksum ? contents : "damaged";
}
