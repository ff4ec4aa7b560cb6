/**
 * Loads a bundle's libraries in a throwaway process, so that a bundle which doesn't fit this machine never reaches the
 * node's server. To show a computed setting, `postgres -C` does all that a start does before it takes memory and ports.
 */
import { existsSync } from "node:fs";
import { chown, mkdir, rm, symlink } from "node:fs/promises";
import { isAbsolute, join } from "node:path";
import { messageOf, postgresUser, QuorateError, runAsPostgres } from "@quorate/common";
import { whyBundleCannotRun } from "@quorate/config/internal/bundle.ts";
import type { BundleStore } from "@quorate/config/internal/bundle-store.ts";
import { makeView } from "@quorate/config/internal/bundle-view.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { BundleContents } from "@quorate/proto/management.ts";
import { libraryNames } from "../checks/machine-probes.ts";
import { postgresSaid } from "../cluster/cluster-settings.ts";
import { hasStatistics } from "../statement-statistics.ts";
import { filesIn, settingsWith, whyFilesClash, whyNotRestorable } from "./contents.ts";

export type Programs = { readonly binDir: string; readonly major: number };

export type Trial = {
  /** It has the cluster's settings, without those of bundles. */
  readonly config: SidecarConfig;
  readonly store: BundleStore;
  readonly programs: Programs;
  readonly bundle: BundleContents;
  /** The bundles that it must get along with. */
  readonly others: readonly BundleContents[];
};

const timeoutMs = 120_000;

/** Whether a name in shared_preload_libraries leads to a file of this view. */
export function hasLibrary(view: string, name: string): boolean {
  const file = isAbsolute(name) ? name : join(view, "lib", name.replace(/^\$libdir\//, ""));
  return existsSync(`${file}.so`) || existsSync(file);
}

function call({ postgres }: SidecarConfig, program: string, args: readonly string[]) {
  const options = { cwd: "/", env: { LC_ALL: "C" }, timeoutMs, maxOutputBytes: 16_384 };
  return runAsPostgres(program, args, options, postgres.osUser);
}

/** Postgres locks its data directory and reads the control file. It touches nothing else there. */
async function makeScratchData({ config, programs }: Trial, data: string): Promise<void> {
  await mkdir(data, { mode: 0o700 });
  const owner = postgresUser(config.postgres.osUser);
  await (owner && chown(data, owner.uid, owner.gid));
  if (majorOfNode(config.dir) !== programs.major) {
    await call(config, join(programs.binDir, "initdb"), ["-D", data, "--no-sync", "--set=huge_pages=off"]);
    return;
  }
  await mkdir(join(data, "global"));
  for (const name of ["PG_VERSION", "global/pg_control"]) {
    await symlink(join(nodePaths(config.dir).data, name), join(data, name));
  }
}

function reasonOf(error: unknown, view: string): string {
  const details = error instanceof QuorateError ? error.details : {};
  if (details["timedOutMs"] !== undefined) {
    return `loading it didn't end within ${timeoutMs / 1_000} s`;
  }
  const signal = /\bSIG[A-Z]+\b/.exec(messageOf(error))?.[0];
  // What Postgres has logged before it gave up explains nothing.
  const said = postgresSaid(messageOf(error).replaceAll(/\bLOG: .*/g, "")).replaceAll(`${view}/lib/`, "");
  return said || (signal === undefined ? messageOf(error) : `it crashes PostgreSQL (${signal})`);
}

async function whyNotLoaded(trial: Trial, scratch: string): Promise<string | undefined> {
  const { config, store, programs, bundle, others } = trial;
  const [view, data] = [join(scratch, "postgres"), join(scratch, "data")];
  const all = [...others, bundle];
  const trees = all.map(({ sha256 }) => store.treeOf(sha256));
  const bin = await makeView(view, programs.binDir, trees);
  await makeScratchData(trial, data);
  const own = libraryNames(config.postgres.settings["shared_preload_libraries"]);
  // A bundle that is preloaded loads its other libraries by itself, and they may work only in that way.
  const modules = bundle.preload.length > 0 ? bundle.preload : bundle.modules;
  const preloads = new Set([
    "quorate",
    ...(hasStatistics(nodePaths(config.dir).data) ? ["pg_stat_statements"] : []),
    ...own.filter((name) => hasLibrary(view, name)),
    ...others.flatMap(({ preload }) => preload),
    ...modules,
  ]);
  const settings = {
    ...settingsWith({}, all, config.app),
    shared_preload_libraries: [...preloads].join(),
    config_file: "/dev/null",
    data_directory: data,
    // -C raises log_min_messages, which the extension takes only from a server that is in no cohort.
    "quorate.restoring": "on",
  };
  const values = Object.entries(settings).flatMap(([name, value]) => ["-c", `${name}=${value}`]);
  return call(config, join(bin, "postgres"), ["-C", "shared_memory_size", "-D", data, ...values]).then(
    ({ stdout }) =>
      /\d$/.test(stdout.trimEnd()) ? undefined : "it ends PostgreSQL while it is being loaded",
    (error: unknown) => reasonOf(error, view),
  );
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
  const scratch = join(store.directory, "trial");
  await rm(scratch, { recursive: true, force: true });
  const why =
    whyFilesClash(await filesIn(tree), new Map(await Promise.all(theirs))) ??
    (await whyNotRestorable(tree, bundle.modules)) ??
    (await whyNotLoaded(trial, scratch).finally(() => rm(scratch, { recursive: true, force: true })));
  if (why === undefined) {
    return undefined;
  }
  const missingLibraries = bundle.systemLibraries.filter((name) => why.includes(`${name}: `));
  const lack = whyBundleCannotRun(bundle, { ...host, missingLibraries });
  return (lack ?? `${bundle.name} ${bundle.version} can't be used: ${why}`).replace(/\.$/, "");
}
