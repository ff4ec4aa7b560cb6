/** node build-main.ts ENTRY FILE: bundles the module ENTRY with all that it imports, and stores that for load.ts. */
import { hash } from "node:crypto";
import { existsSync, readFileSync, statSync } from "node:fs";
import { createRequire, isBuiltin } from "node:module";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import type { OnLoadResult, OnResolveArgs, OnResolveResult } from "esbuild";
import { fingerprintOf, type Manifest, writeCacheFile } from "./cache-files.ts";

/** These are known to work in a bundle. Node loads any other library, which may look for files beside its own. */
const bundledLibraries = ["@grpc/grpc-js", "commander", "croner", "pg", "protobufjs", "zod"];
/** The bundled libraries need these only for features that we don't use. */
const unusedLibraries = ["@grpc/proto-loader", "pg-cloudflare", "pg-native"];

const [entry = "", output = ""] = process.argv.slice(2);
const inputs = new Map<string, string>();
const seenDirectories = new Set<string>();

/** File times advance in steps, so a second write within the same step could leave the fingerprint as it was. */
async function untilTimeHasAdvanced(file: string): Promise<void> {
  const changedMs = statSync(file, { throwIfNoEntry: false })?.ctimeMs ?? 0;
  const stepMs = changedMs % 1_000 === 0 ? 2_000 : 20;
  if (Math.abs(Date.now() - changedMs) < stepMs) {
    await sleep(stepMs);
  }
}

/** Call this before the file is read, so that a change during the build makes the bundle out of date. */
async function addInput(file: string): Promise<void> {
  if (!inputs.has(file)) {
    inputs.set(file, fingerprintOf(file));
    await untilTimeHasAdvanced(file);
  }
}

/** The manifests of packages decide where an import leads, and npm rewrites its list whenever it installs one. */
async function addManifestsAbove(file: string): Promise<void> {
  for (let at = path.dirname(file); !seenDirectories.has(at); at = path.dirname(at)) {
    seenDirectories.add(at);
    const manifests = ["package.json", "node_modules/.package-lock.json"].map((name) => path.join(at, name));
    await Promise.all(manifests.filter((each) => existsSync(each)).map(addInput));
  }
}

/** A module in the bundle still finds files and programs relative to its source file. */
function withOwnLocation(file: string, source: string): string {
  const url = pathToFileURL(file).href;
  const location = JSON.stringify({ url, filename: file, dirname: path.dirname(file) });
  const declarations = [
    source.includes("import.meta") ? `var bundledMeta = importMetaOf(${location});` : "",
    /\b__dirname\b/.test(source) ? `var __dirname = ${JSON.stringify(path.dirname(file))};` : "",
  ];
  return source.replace(/^(#!.*\n)?/, (start) => start + declarations.join(""));
}

async function load({ path: file }: { readonly path: string }): Promise<OnLoadResult> {
  await addInput(file);
  await addManifestsAbove(file);
  const source = readFileSync(file, "utf8");
  return file.endsWith(".json")
    ? { contents: source, loader: "json" }
    : { contents: withOwnLocation(file, source), loader: file.endsWith(".ts") ? "ts" : "js" };
}

/** Undefined leaves the name to esbuild, which bundles its file. */
function resolveLibrary({ path: name, importer }: OnResolveArgs): OnResolveResult | undefined {
  if (isBuiltin(name) || /^(@quorate\/|#)/.test(name) || bundledLibraries.includes(name)) {
    return undefined;
  }
  // An installed npm package has its own sources below node_modules/quorate/ or node_modules/quorate-client/.
  const isFromLibrary = /\/node_modules\/(?!quorate(-client)?\/)(?!.*\/node_modules\/)/.test(importer);
  if (unusedLibraries.includes(name)) {
    return { path: name, external: true };
  }
  return isFromLibrary ? undefined : { path: createRequire(importer).resolve(name), external: true };
}

/** Zod imports its messages in fifty languages. */
const onlyEnglish = ({ importer, resolveDir }: OnResolveArgs): OnResolveResult | undefined =>
  importer.includes("/node_modules/zod/") ? { path: path.join(resolveDir, "../locales/en.js") } : undefined;

/** The script's value is a function, which load.ts calls. */
const prologue = `(function (module, require, createRequire) { "use strict";
const importMetaOf = (location) => ({
  ...location,
  resolve: (name) => require("node:url").pathToFileURL(createRequire(location.url).resolve(name)).href,
});`;

async function bundle(): Promise<Buffer> {
  const { build } = await import("esbuild");
  const { outputFiles } = await build({
    entryPoints: [entry],
    absWorkingDir: path.dirname(entry),
    bundle: true,
    write: false,
    platform: "node",
    format: "cjs",
    // Imports are kept and dropped as Node does it, whatever tsconfig.json the installation is below.
    tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true, useDefineForClassFields: true } },
    // Without the condition "module", a library's entry point is the one that Node takes.
    conditions: [],
    supported: { "dynamic-import": false },
    define: { "import.meta": "bundledMeta", "import.meta.main": "false" },
    minifyWhitespace: true,
    minifySyntax: true,
    // Node prints the line at which an uncaught error was thrown.
    lineLimit: 200,
    legalComments: "none",
    banner: { js: prologue },
    footer: { js: "})" },
    plugins: [
      {
        name: "quorate",
        setup(plugin) {
          plugin.onResolve({ filter: /^\.\.\/locales\/index\.js$/ }, onlyEnglish);
          plugin.onResolve({ filter: /^[^./]/ }, resolveLibrary);
          plugin.onLoad({ filter: /./, namespace: "file" }, load);
        },
      },
    ],
  });
  return Buffer.from(outputFiles.map(({ text }) => text).join(""));
}

const ownFile = (name: string): string =>
  path.join(import.meta.dirname, name + path.extname(import.meta.filename));
for (const file of [entry, ...["build-main", "cache-files", "load"].map(ownFile)]) {
  await addInput(file);
  await addManifestsAbove(file);
}

// A failure that would happen again is stored too, because otherwise every command would wait for it.
const script = await bundle().catch((error: Error & { code?: string }) => {
  if (!("errors" in error) && error.code !== "ERR_MODULE_NOT_FOUND") {
    throw error;
  }
  console.error(error.message);
});
const manifest: Manifest = { id: script ? hash("sha256", script) : null, inputs: [...inputs] };
writeCacheFile(output, { header: JSON.stringify(manifest), body: script ?? Buffer.alloc(0) });
process.exitCode = script ? 0 : 1;
