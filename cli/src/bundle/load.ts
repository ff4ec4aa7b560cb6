/**
 * Loads a program as one cached script, because Node needs several times as long for hundreds of separate modules.
 * The script is built on first use, and again whenever one of its files has changed. It is stored in Node's compile
 * cache, if that belongs to this user.
 */
import { fingerprintOf, type Manifest, readCacheFile, writeCacheFile } from "./cache-files.ts";

// An import statement would also evaluate all the lazy properties of these modules.
const fs = process.getBuiltinModule("node:fs");
const { createRequire, getCompileCacheDir } = process.getBuiltinModule("node:module");
const { fileURLToPath } = process.getBuiltinModule("node:url");
const { Script } = process.getBuiltinModule("node:vm");

const buildTimeoutMs = 30_000;
/** A bundle with its compiled code takes a few megabytes. A nearly full disk needs that room for other things. */
const minFreeBytes = 32 * 2 ** 20;

type Bundle = { readonly id: string | null; readonly script: Buffer };

/** Undefined if there is no bundle, or if it is out of date. */
function readCurrent(file: string, entry: string): Bundle | undefined {
  try {
    const { header = "", body = Buffer.alloc(0) } = readCacheFile(file) ?? {};
    const { id, inputs }: Manifest = JSON.parse(header);
    const isCurrent =
      inputs[0]?.[0] === entry &&
      inputs.every(([input, fingerprint]) => fingerprintOf(input) === fingerprint);
    return isCurrent ? { id, script: body } : undefined;
  } catch {
    return undefined;
  }
}

/** NODE_COMPILE_CACHE may name a shared directory such as /tmp, or after sudo one of the calling user. */
function isOwnDirectory(directory: string): boolean {
  try {
    const { uid, mode } = fs.statSync(directory);
    return uid === process.geteuid?.() && (mode & fs.constants.S_IWOTH) === 0;
  } catch {
    return false;
  }
}

function hasRoom(directory: string): boolean {
  try {
    fs.accessSync(directory, fs.constants.W_OK);
    const { bavail, bsize } = fs.statfsSync(directory);
    return bavail * bsize >= minFreeBytes;
  } catch {
    return false;
  }
}

/** The bundler runs in a process of its own, so that neither its crash nor its memory affects the command. */
function build(file: string, entry: string): Bundle | undefined {
  const builder = fileURLToPath(new URL("./build-main.ts", import.meta.url));
  process.getBuiltinModule("node:child_process").spawnSync(process.execPath, [builder, entry, file], {
    stdio: "ignore",
    timeout: buildTimeoutMs,
    killSignal: "SIGKILL",
  });
  return readCurrent(file, entry);
}

/** Several installations may share a cache. If two names collide, the manifest still tells them apart. */
function cacheNameOf(entry: string): string {
  const hash = [...entry].reduce((sum, char) => (Math.imul(sum, 31) + char.charCodeAt(0)) >>> 0, 0);
  return `bundle-${hash.toString(16)}`;
}

/** V8 compiles a function when it is first called, so its code is saved when the process has done its work. */
function evaluate(id: string, source: Buffer, entry: string, codeFile: string): unknown {
  const saved = readCacheFile(codeFile);
  // V8 itself would accept the code of any script that has the same length.
  const cachedData = saved?.header === id ? saved.body : undefined;
  const script = new Script(source.toString(), { filename: "quorate-bundle.js", cachedData });
  if (cachedData === undefined || script.cachedDataRejected === true) {
    process.once("exit", (code) => {
      if (code === 0) {
        writeCacheFile(codeFile, { header: id, body: script.createCachedData() });
      }
    });
  }
  const module = { exports: {} };
  script.runInThisContext()(module, createRequire(entry), createRequire);
  return module.exports;
}

/**
 * Returns the exports of the module `url`, or undefined if the caller has to import it in the usual way. Runs with the
 * same `use` call much the same functions, and share their compiled code.
 */
export function loadBundle<Exports>(url: URL, use: string): Exports | undefined {
  const directory = getCompileCacheDir();
  if (directory === undefined || !isOwnDirectory(directory)) {
    return undefined;
  }
  const entry = fileURLToPath(url);
  const file = `${directory}/${cacheNameOf(entry)}`;
  const bundle = readCurrent(file, entry) ?? (hasRoom(directory) ? build(file, entry) : undefined);
  return bundle === undefined || bundle.id === null
    ? undefined
    : (evaluate(bundle.id, bundle.script, entry, `${file}.${use}.code`) as Exports);
}
