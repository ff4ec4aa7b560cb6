/** Certificates in PEM files that are renewed while processes run. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Ticker } from "./ticker.ts";

/** Paths of PEM files. */
export type TlsFiles = { readonly ca: string; readonly cert: string; readonly key: string };

export type TlsTexts = { readonly ca: string; readonly cert: string; readonly key: string };

/** Throws unless certificate and key belong together: they are replaced one after the other. */
export function readTlsFiles(files: TlsFiles): TlsTexts {
  const [ca, cert, key] = [files.ca, files.cert, files.key].map((file) => readFileSync(file, "utf8"));
  const texts = { ca: ca ?? "", cert: cert ?? "", key: key ?? "" };
  if (!new X509Certificate(texts.cert).checkPrivateKey(createPrivateKey(texts.key))) {
    throw new Error(`${files.cert} and ${files.key} don't belong together`);
  }
  return texts;
}

/** Not parsed, which would cost far more than reading. Undefined: a file can't be read. */
function contentsOf({ ca, cert, key }: TlsFiles): string | undefined {
  try {
    return [ca, cert, key].map((file) => readFileSync(file, "utf8")).join("\0");
  } catch {
    return undefined;
  }
}

/** Each call reads the files, but `make` runs only if they have changed. It throws only if they could never be used. */
export function latestOfTlsFiles<T>(files: TlsFiles, make: (texts: TlsTexts) => T): () => T {
  let last: { readonly contents: string | undefined; readonly made: T } | undefined;
  return () => {
    const contents = contentsOf(files);
    if (last === undefined || contents !== last.contents) {
      try {
        last = { contents, made: make(readTlsFiles(files)) };
      } catch (error) {
        if (last === undefined) {
          throw error;
        }
      }
    }
    return last.made;
  };
}

const lookIntervalMs = 2_000;

type Look = (contents: typeof contentsOf) => void;

/** A sidecar has five watchers of the same files. They share one timer, and one reading of the files. */
const looks = new Set<Look>();
const ticker = new Ticker(lookIntervalMs, lookAtTlsFiles);

/** A fleet's host has thousands of watchers, and each makes a new TLS context. Its nodes must answer meanwhile. */
const sliceMs = 10;
let isLooking = false;

/** Call it after writing such files: then the watchers of this process needn't wait for their timer. */
export async function lookAtTlsFiles(): Promise<void> {
  if (isLooking) {
    return;
  }
  isLooking = true;
  let sinceMs = performance.now();
  const read = new Map<string, string | undefined>();
  for (const look of looks) {
    look((files) => {
      const name = [files.ca, files.cert, files.key].join("\0");
      read.set(name, read.get(name) ?? contentsOf(files));
      return read.get(name);
    });
    if (performance.now() - sinceMs >= sliceMs) {
      await nextTurn();
      read.clear();
      sinceMs = performance.now();
    }
  }
  isLooking = false;
}

/**
 * Looks at the files every two seconds; files that can't be used are looked at again the next time. Throws if they
 * can't be used now. With `atOnce` it doesn't throw, and reports the present files like a change.
 */
export function watchTlsFiles(
  files: TlsFiles,
  changed: (texts: TlsTexts) => void,
  failed: (error: unknown) => void = () => undefined,
  { atOnce = false } = {},
): () => void {
  let known = atOnce ? undefined : contentsOf(files);
  let complained = "";
  const look: Look = (contents) => {
    try {
      const now = contents(files);
      if (now === undefined || now !== known) {
        changed(readTlsFiles(files));
        known = now;
      }
      complained = "";
    } catch (error) {
      if (complained !== String(error)) {
        failed(error);
      }
      complained = String(error);
    }
  };
  if (atOnce) {
    look(contentsOf);
  } else {
    readTlsFiles(files);
  }
  looks.add(look);
  ticker.start();
  return () => {
    looks.delete(look);
    if (looks.size === 0) {
      void ticker.stop();
    }
  };
}
