/** Finds a pgBackRest of a version that Quorate knows: the system's own, or one in a private root in the cache. */
import { existsSync, readFileSync } from "node:fs";
import { mkdir, mkdtemp, readdir, rename, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  commonErrors,
  messageOf,
  parsePgbackrestVersion,
  pgbackrestRange,
  pgbackrestVersion,
  pgbackrestVersionProblem,
  run,
} from "@quorate/common";
import { cacheRoot, makeCacheDirectory, withLock } from "./cache.ts";
import { makeWrapper, newerDebs, unpack } from "./private-root.ts";
import { type Progress, terminalProgress } from "./progress.ts";

export type Pgbackrest = {
  /** To be started as it is, also from archive_command. */
  readonly command: string;
  readonly version: string;
  readonly origin: "system" | "private";
};

export type EnsurePgbackrestOptions = {
  /** Don't use the system's. */
  readonly privateOnly?: boolean;
  /** Only called when something has to be fetched. */
  readonly progress?: Progress;
};

const suites = ["trixie-backports", "sid"];

/** Null: it will do. */
function refusalOf(version: string): string | null {
  const problem = pgbackrestVersionProblem(version);
  return problem === null ? null : `${problem.message}: ${problem.todo}`;
}

/** `refusals` gets the reason for each one that won't do. */
async function findSystem(refusals: string[]): Promise<Pgbackrest | undefined> {
  for (const directory of (process.env["PATH"] ?? "").split(":")) {
    const command = path.resolve(directory, "pgbackrest");
    if (directory === "" || !existsSync(command)) {
      continue;
    }
    const version = await pgbackrestVersion(command);
    if (version === undefined) {
      continue;
    }
    const refusal = refusalOf(version);
    if (refusal === null) {
      return { command, version, origin: "system" };
    }
    refusals.push(`${command}: ${refusal}`);
  }
  return undefined;
}

async function debsFromFolder(folder: string): Promise<string[]> {
  const directory = path.join(folder, "pgbackrest-debs");
  if (!existsSync(directory)) {
    throw new Error(`no folder ${directory}`);
  }
  const debs = (await readdir(directory)).filter((name) => name.endsWith(".deb"));
  if (!debs.some((name) => name.startsWith("pgbackrest_"))) {
    throw new Error(`no pgbackrest_*.deb in ${directory}`);
  }
  return debs.map((name) => path.join(directory, name));
}

async function install(progress: Progress, refusals: string[]): Promise<void> {
  const cache = makeCacheDirectory("pgbackrest");
  const folder = process.env["QUORATE_SOURCE_DIR"];
  const origins = [
    ...(folder === undefined || folder === ""
      ? []
      : [{ name: `QUORATE_SOURCE_DIR=${folder}`, debs: () => debsFromFolder(folder) }]),
    {
      name: "newer suites of the distribution",
      debs: (directory: string) => newerDebs("pgbackrest", suites, directory),
    },
  ];
  for (const origin of origins) {
    const downloads = await mkdtemp(path.join(tmpdir(), "quorate-debs-"));
    const fresh = path.join(cache, "root.new");
    const root = path.join(cache, "root");
    try {
      progress(`getting it from ${origin.name}`);
      const debs = await origin.debs(downloads);
      await rm(fresh, { recursive: true, force: true });
      await mkdir(fresh, { mode: 0o755 });
      await unpack(debs, fresh);
      await rm(root, { recursive: true, force: true });
      await rename(fresh, root);
      const command = path.join(cache, "bin/pgbackrest");
      await makeWrapper(root, command, "usr/bin/pgbackrest");
      const { stdout } = await run(command, ["version"], { timeoutMs: 20_000 });
      const version = parsePgbackrestVersion(stdout);
      const refusal = version === undefined ? `"${stdout.trim()}" is no version` : refusalOf(version);
      if (version === undefined || refusal !== null) {
        throw new Error(refusal ?? "");
      }
      const facts: Pgbackrest = { command, version, origin: "private" };
      await writeFile(path.join(cache, "complete.json"), `${JSON.stringify(facts, null, 2)}\n`, {
        mode: 0o644,
      });
      return;
    } catch (error) {
      refusals.push(`${origin.name}: ${messageOf(error)}`);
    } finally {
      await rm(downloads, { recursive: true, force: true });
    }
  }
  throw commonErrors.error(
    "no_pgbackrest",
    [
      `No pgBackRest ${pgbackrestRange} was found, neither on the system nor in:`,
      ...refusals.map((refusal) => `  - ${refusal}`),
      "Install one. Or put its .deb and those of its libraries into /that/folder/pgbackrest-debs, and set",
      "QUORATE_SOURCE_DIR=/that/folder",
    ].join("\n"),
  );
}

/** Finds pgBackRest or fetches it into the cache. Callers at the same time wait. */
export async function ensurePgbackrest(options: EnsurePgbackrestOptions = {}): Promise<Pgbackrest> {
  const refusals: string[] = [];
  const system = options.privateOnly === true ? undefined : await findSystem(refusals);
  if (system !== undefined) {
    return system;
  }
  const marker = path.join(cacheRoot(), "pgbackrest/complete.json");
  const cached = (): Pgbackrest | undefined =>
    existsSync(marker) ? JSON.parse(readFileSync(marker, "utf8")) : undefined;
  const found = cached();
  if (found !== undefined) {
    return found;
  }
  const progress = options.progress ?? terminalProgress("pgBackRest");
  await withLock(
    path.join(cacheRoot(), "locks/pgbackrest"),
    async () => {
      if (cached() === undefined) {
        await install(progress, refusals);
      }
    },
    () => progress("waiting for another process that is fetching it"),
  );
  const fresh = cached();
  if (fresh === undefined) {
    throw commonErrors.error("no_pgbackrest", "pgBackRest vanished from the cache");
  }
  return fresh;
}
