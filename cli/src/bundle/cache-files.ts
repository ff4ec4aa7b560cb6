/** The files of the bundle cache. Every command loads this module, so it imports nothing of ours. */
const fs = process.getBuiltinModule("node:fs");

/** The first line of a bundle's file. The script follows it, unless the build has failed. */
export type Manifest = {
  /** Identifies the script, and so the compiled code that belongs to it. Null if the build has failed. */
  readonly id: string | null;
  /** Each file that the build has read, with its fingerprint. */
  readonly inputs: readonly (readonly [file: string, fingerprint: string])[];
};

/** Programs can set a file's modification time, as tar and npm do, but not the time of its last change (ctime). */
export function fingerprintOf(file: string): string {
  const stats = fs.statSync(file, { throwIfNoEntry: false });
  return stats === undefined ? "missing" : `${stats.ino} ${stats.size} ${stats.mtimeMs} ${stats.ctimeMs}`;
}

export type CacheFile = { readonly header: string; readonly body: Buffer };

export function readCacheFile(file: string): CacheFile | undefined {
  try {
    const content = fs.readFileSync(file);
    const end = content.indexOf("\n");
    return end < 0
      ? undefined
      : { header: content.toString("utf8", 0, end), body: content.subarray(end + 1) };
  } catch {
    return undefined;
  }
}

/** The file appears whole or not at all, also after a power cut. It is no error if the disk is full or read-only. */
export function writeCacheFile(file: string, { header, body }: CacheFile): void {
  const draft = `${file}.${process.pid}-${Math.random().toString(36).slice(2)}`;
  try {
    try {
      fs.writeFileSync(draft, Buffer.concat([Buffer.from(`${header}\n`), body]), {
        mode: 0o600,
        flush: true,
      });
      fs.renameSync(draft, file);
    } finally {
      fs.rmSync(draft, { force: true });
    }
  } catch {
    // The command works without the cache.
  }
}
