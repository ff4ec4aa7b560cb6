/** Loads a bundle's libraries in a throwaway process, so that a bundle which doesn't fit this machine never reaches the node's server. */
import { messageOf } from "@quorate/common";
import { whyBundleCannotRun } from "@quorate/config/bundle.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import pg from "pg";
import { filesIn, whyFilesClash, whyNotRestorable } from "./contents.ts";
import { type Ask, call, Scratch, type Trial } from "./scratch.ts";

/** The library's own code has refused to be loaded in this way. Neither the dynamic loader nor a crash has stopped it. */
const hasObjected = (error: unknown): boolean =>
  /\bFATAL: +(?! |could not load library)/.test(messageOf(error));

async function whyNotLoaded(trial: Trial): Promise<string | undefined> {
  const { preload, modules } = trial.bundle;
  await using scratch = await Scratch.make(trial);
  const loadEach = async (ask: Ask): Promise<undefined> => {
    for (const name of modules) {
      await ask(`load ${pg.escapeLiteral(`$libdir/${name}`)}`);
    }
  };
  try {
    // A bundle that is preloaded loads its other libraries by itself, and they may work only in that way.
    const isLoaded = await scratch.preload(preload.length > 0 ? preload : modules);
    return isLoaded ? undefined : "it ends PostgreSQL while it is being loaded";
  } catch (error) {
    if (preload.length > 0 || !hasObjected(error)) {
      return scratch.reasonOf(error);
    }
  }
  // Preloading is the cheapest test, but some libraries are only for sessions, and two versions can't share a process.
  const loader = modules.find((name) => modules.some((each) => each.startsWith(`${name}-`)));
  const advice = loader === undefined ? "" : `. It may need --preload ${loader}`;
  return await scratch.withServer([], loadEach).catch((error: unknown) => scratch.reasonOf(error) + advice);
}

async function glibcVersion(config: SidecarConfig): Promise<string | undefined> {
  const answer = await call(config, "getconf", ["GNU_LIBC_VERSION"]).catch(() => undefined);
  return /^glibc (\S+)/.exec(answer?.stdout ?? "")?.[1];
}

/** Returns undefined if the bundle passes, and otherwise a sentence that begins with its name. */
export async function whyTrialFails(trial: Trial): Promise<string | undefined> {
  const { config, store, programs, bundle, others } = trial;
  const host = { major: programs.major, architecture: process.arch, glibc: await glibcVersion(config) };
  const misfit = whyBundleCannotRun(bundle, host);
  if (misfit !== undefined) {
    return misfit.replace(/\.$/, "");
  }
  const tree = store.treeOf(bundle.sha256);
  const theirs = others.map(async ({ name, sha256 }) => [name, await filesIn(store.treeOf(sha256))] as const);
  const why =
    whyFilesClash(await filesIn(tree), new Map(await Promise.all(theirs))) ??
    (await whyNotRestorable(tree, bundle.modules)) ??
    (await whyNotLoaded(trial));
  if (why === undefined) {
    return undefined;
  }
  const missingLibraries = bundle.systemLibraries.filter((name) => why.includes(`${name}: `));
  const lack = whyBundleCannotRun(bundle, { ...host, missingLibraries });
  return (lack ?? `${bundle.name} ${bundle.version} can't be used: ${why}`).replace(/\.$/, "");
}
