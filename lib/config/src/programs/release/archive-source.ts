/** Where a release archive comes from: a path or a URL, and the checksum that it must have. */
import { createHash } from "node:crypto";
import { createReadStream, createWriteStream, statSync } from "node:fs";
import path from "node:path";
import { text as readText } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";
import { fileURLToPath, urlToHttpOptions } from "node:url";
import { messageOf } from "@quorate/common";
import { isLoopback } from "../../config-file.ts";

export const checksumsName = "SHA256SUMS";

export type ArchiveSource = {
  /** An absolute path, or a URL of HTTP or HTTPS. */
  readonly place: string | URL;
  /** For messages. It lacks a URL's password and query, which may be secret. */
  readonly shown: string;
  readonly name: string;
  /** If the user has given one, after `#sha256=`. */
  readonly sha256: string | undefined;
};

/** A server that sends nothing for so long has failed. */
const defaultSilenceMs = 30_000;
const maxChecksumsBytes = 1024 ** 2;
/** About ten times the size of an archive, so that a wrong URL can't fill the disk. */
const maxArchiveBytes = 2 * 1024 ** 3;

export function parseSource(text: string): ArchiveSource {
  const [location = "", sha256] = text.split("#sha256=");
  if (sha256 !== undefined && !/^[0-9a-f]{64}$/i.test(sha256)) {
    throw new Error("#sha256= must be followed by 64 hexadecimal digits");
  }
  const checksum = { sha256: sha256?.toLowerCase() };
  const scheme = /^([a-z][a-z0-9+.-]*):\/\//i.exec(location)?.[1]?.toLowerCase();
  if (scheme === undefined || scheme === "file") {
    const place = scheme === undefined ? path.resolve(location) : fileURLToPath(location);
    return { place, shown: place, name: path.basename(place), ...checksum };
  }
  const url = URL.parse(location);
  if (url === null || !["http", "https"].includes(scheme)) {
    throw new Error("it must be a path, or a valid URL that begins with https:// or http://");
  }
  const name = decodeURIComponent(path.posix.basename(url.pathname));
  return { place: url, shown: url.origin + url.pathname, name, ...checksum };
}

type Opened = {
  readonly chunks: AsyncIterable<Uint8Array>;
  readonly bytes: number | undefined;
  /** Where the answer came from, after any redirects. */
  readonly url?: URL;
};

/** Refuses a list of checksums that anybody on the network could have replaced, together with the archive. */
function assertProtected(url: string | URL | undefined): void {
  if (url instanceof URL && url.protocol === "http:" && !isLoopback(urlToHttpOptions(url).hostname ?? "")) {
    throw new Error("it would come over plain HTTP, which doesn't protect it from being replaced");
  }
}

function openFile(file: string): Opened {
  const stat = statSync(file, { throwIfNoEntry: false });
  if (stat?.isFile() !== true) {
    throw new Error(stat === undefined ? "there is no such file" : "it is not a file");
  }
  return { chunks: createReadStream(file), bytes: stat.size };
}

/** fetch() only says "fetch failed" or "terminated", and has the reason in the cause. */
const reasonOf = (error: unknown): string => messageOf((error instanceof Error && error.cause) || error);

async function openUrl(given: URL, silenceMs: number): Promise<Opened> {
  // fetch() refuses a URL with a password.
  const url = Object.assign(new URL(given), { username: "", password: "" });
  const login = Buffer.from(decodeURIComponent(`${given.username}:${given.password}`)).toString("base64");
  const headers = {
    "accept-encoding": "identity",
    ...(given.username !== "" && { authorization: `Basic ${login}` }),
  };
  const abort = new AbortController();
  const silence = new Error(`the server sent nothing for ${silenceMs / 1000} s`);
  const timer = setTimeout(() => abort.abort(silence), silenceMs).unref();
  const response = await fetch(url, { headers, signal: abort.signal }).catch((error: unknown) => {
    throw new Error(reasonOf(error));
  });
  if (!response.ok) {
    await response.body?.cancel();
    throw new Error(`the server answered with HTTP status ${response.status}`);
  }
  async function* chunks() {
    try {
      for await (const chunk of response.body ?? []) {
        timer.refresh();
        yield chunk;
      }
    } catch (error) {
      throw new Error(`the download was interrupted: ${reasonOf(error)}`);
    } finally {
      clearTimeout(timer);
    }
  }
  return {
    chunks: chunks(),
    bytes: Number(response.headers.get("content-length")) || undefined,
    url: new URL(response.url),
  };
}

const open = async (place: string | URL, silenceMs: number): Promise<Opened> =>
  typeof place === "string" ? openFile(place) : openUrl(place, silenceMs);

async function* atMost(maxBytes: number, chunks: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
  let bytes = 0;
  for await (const chunk of chunks) {
    bytes += chunk.length;
    if (bytes > maxBytes) {
      throw new Error(`it has more than ${maxBytes / 1024 ** 2} MB`);
    }
    yield chunk;
  }
}

/** The checksum of a file in a text that sha256sum has written. Pure. */
export function checksumIn(text: string, name: string): string | undefined {
  const lines = [...text.matchAll(/^([0-9a-f]{64}) [ *](?:\.\/)?(.+?)\r?$/gim)];
  return lines.find(([, , file]) => file === name)?.[1]?.toLowerCase();
}

/** The one that the user has given, or else the one in the file SHA256SUMS beside the archive. */
export async function expectedChecksum(source: ArchiveSource, silenceMs = defaultSilenceMs): Promise<string> {
  const { place, sha256, name } = source;
  if (sha256 !== undefined) {
    return sha256;
  }
  if (typeof place === "string" && statSync(place, { throwIfNoEntry: false })?.isFile() !== true) {
    throw new Error("there is no such file");
  }
  const list =
    typeof place === "string" ? path.join(path.dirname(place), checksumsName) : new URL(checksumsName, place);
  const todo = `Put the release's ${checksumsName} beside the archive, or append #sha256=CHECKSUM to the archive's location.`;
  let text: string;
  try {
    assertProtected(list);
    const { chunks, url } = await open(list, silenceMs);
    assertProtected(url);
    text = await readText(atMost(maxChecksumsBytes, chunks));
  } catch (error) {
    throw new Error(
      `its checksum is unknown, because ${checksumsName} can't be read (${messageOf(error)}). ${todo}`,
    );
  }
  const found = checksumIn(text, name);
  if (found === undefined) {
    throw new Error(`its checksum is unknown, because ${checksumsName} has no line for ${name}. ${todo}`);
  }
  return found;
}

/** A local archive is copied, too, so that nobody can exchange it between the check and the unpacking. */
export async function copyVerified(
  source: ArchiveSource,
  expected: string,
  target: string,
  onProgress: (done: number) => void,
  silenceMs = defaultSilenceMs,
): Promise<void> {
  const { chunks, bytes } = await open(source.place, silenceMs);
  const hash = createHash("sha256");
  let copied = 0;
  async function* hashed() {
    for await (const chunk of atMost(maxArchiveBytes, chunks)) {
      hash.update(chunk);
      const before = copied;
      copied += chunk.length;
      if (bytes !== undefined && copied >> 22 > before >> 22) {
        onProgress(copied / bytes);
      }
      yield chunk;
    }
  }
  await pipeline(hashed, createWriteStream(target));
  const actual = hash.digest("hex");
  if (actual !== expected) {
    throw new Error(
      `it is truncated, damaged or another file: its ${copied} bytes have the SHA-256 ${actual}, but ${expected} was expected. Copy or download it again.`,
    );
  }
}
