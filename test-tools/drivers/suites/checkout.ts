/**
 * Suites of libraries for Node.js. The library is npm's package. Packages have no tests, so the test files are copied
 * from a checkout of the same release, and handed to their test runner. Nothing is built.
 */
import { existsSync, globSync } from "node:fs";
import { cp, readFile, writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { type Given, madeReady, suiteTimeoutMs } from "./context.ts";
import type { Library, Place } from "./library.ts";
import { isIn } from "./parts.ts";

export type Published = {
  readonly name: string;
  readonly version: string;
  /** Where the tests look for it, if they don't use its name: the package is copied there. */
  readonly at?: string;
  /** Only this folder of it. */
  readonly folder?: string;
};

export type Ingredients = {
  /** The packages under test. The checkout must be of the first one's release. */
  readonly published: readonly [Published, ...Published[]];
  /** Its folder in the directory of sources. */
  readonly checkout: string;
  /** The folders with tests and their data, and the package.json that knows the versions of their tools. */
  readonly parts: readonly string[];
  readonly manifest?: string;
  /** What the tests need from npm; one without a version gets the one that the manifest names. */
  readonly packages: readonly string[];
  configure?(directory: string): Promise<void>;
};

type Manifest = { readonly [kind: string]: Readonly<Record<string, string>> | undefined };

async function install(directory: string, from: Manifest, names: readonly string[]): Promise<void> {
  const wanted = names.map((name) => {
    const version = from["dependencies"]?.[name] ?? from["devDependencies"]?.[name];
    return version === undefined ? name : `${name}@${version}`;
  });
  const options = ["--no-audit", "--no-fund", "--no-save", "--ignore-scripts", "--legacy-peer-deps"];
  await run("npm", ["install", "--prefix", directory, ...options, ...wanted], {
    cwd: directory,
    timeoutMs: 600_000,
  });
}

/** Puts another text in place of one that must be there: where the suite has its server's address. */
export async function replaceIn(file: string, old: string, by: string): Promise<void> {
  const text = await readFile(file, "utf8");
  if (!text.includes(old)) {
    throw new Error(`${file} has no "${old}"`);
  }
  await writeFile(file, text.replaceAll(old, by));
}

/** The files of this run's part. */
export const filesOf = (
  { directory, part }: Place,
  pattern: string,
  exclude: readonly string[] = [],
): string[] =>
  globSync(pattern, { cwd: directory, exclude })
    .filter((file) => isIn(part, file))
    .sort();

export type Mocha = {
  readonly cwd?: string;
  readonly args: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
};

/** `tests`: parts of titles. */
export async function mocha(
  { directory, results }: Place,
  { cwd = ".", args, env = {} }: Mocha,
  tests: readonly string[],
): Promise<void> {
  const folder = path.join(directory, "node_modules/mocha/bin");
  const program = path.join(folder, existsSync(path.join(folder, "mocha.js")) ? "mocha.js" : "mocha");
  const titles = tests.map((each) => each.replace(/ \(\d+\)$/, "").replaceAll(/[^\w\s]/g, "\\$&"));
  const only = titles.length === 0 ? [] : ["--grep", titles.join("|")];
  const reporter = path.join(import.meta.dirname, "mocha-reporter.ts");
  const { stdout, stderr } = await run(
    process.execPath,
    // The reporter is loaded first: a suite's own loader of TypeScript can't read it.
    ["--require", reporter, program, "--exit", "--reporter", reporter, ...only, ...args],
    {
      cwd: path.join(directory, cwd),
      env: { JUDGE_RESULTS: results, NODE_OPTIONS: "--disable-warning=ExperimentalWarning", ...env },
      timeoutMs: suiteTimeoutMs,
      okCodes: Array.from({ length: 256 }, (_, code) => code), // how many tests have failed
    },
  );
  if (!existsSync(results)) {
    throw new Error(`no test was run: ${(stdout + stderr).trim().slice(-2_000)}`);
  }
}

async function assemble(library: Ingredients, checkout: string, directory: string): Promise<void> {
  const manifest = JSON.parse(
    await readFile(path.join(checkout, library.manifest ?? "package.json"), "utf8"),
  ) as Manifest;
  const releases = library.published.map(({ name, version }) => `${name}@${version}`);
  await install(directory, manifest, [...releases, ...library.packages]);
  for (const { name, at, folder = "." } of library.published) {
    if (at !== undefined) {
      await cp(path.join(directory, "node_modules", name, folder), path.join(directory, at), {
        recursive: true,
      });
    }
  }
  for (const part of library.parts) {
    await cp(path.join(checkout, part), path.join(directory, part), { recursive: true });
  }
  await library.configure?.(directory);
}

/** A directory with the packages and the tests. */
export async function assembled(library: Ingredients, { sources, keep }: Given): Promise<string> {
  const [{ name, version }] = library.published;
  const checkout = path.resolve(sources ?? "", library.checkout);
  if (sources === undefined || !existsSync(checkout)) {
    throw new Error(
      `npm's package has no tests: name a directory with a checkout "${library.checkout}" of ${name} ${version} (--sources)`,
    );
  }
  return await madeReady(`${name}-${version}`, keep, (made) => assemble(library, checkout, made));
}

export const fromCheckout = (library: Ingredients & Omit<Library, "prepare">): Library => ({
  ...library,
  prepare: (given) => assembled(library, given),
});
