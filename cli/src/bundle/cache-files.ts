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

/** The owner is checked on the open file, because the directory's group may be able to replace it at any moment. */
function readOwnFile(file: string): Buffer {
  const { O_RDONLY, O_NOFOLLOW, O_NONBLOCK } = fs.constants;
  const descriptor = fs.openSync(file, O_RDONLY | O_NOFOLLOW | O_NONBLOCK);
  try {
    const isOwn = fs.fstatSync(descriptor).uid === process.geteuid?.();
    return isOwn ? fs.readFileSync(descriptor) : Buffer.alloc(0);
  } finally {
    fs.closeSync(descriptor);
  }
}

/** These files hold code that we run, so a link or another user's file counts as missing. */
export function readCacheFile(file: string): CacheFile | undefined {
  try {
    const content = readOwnFile(file);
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
        flag: "wx",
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
