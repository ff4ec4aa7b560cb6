/** An installed npm package, used as a person does: outside the clone, with the machine's Node and a cache of its own. */
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { descendants, freePortRange, livePid, type OsUser, type RunResult, run } from "@quorate/common";
import { cacheRoot } from "@quorate/config/programs/cache.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { machinePath } from "@quorate/lab/machines/npm-package.ts";
import type { Test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { ensurePgbackrest } from "../../scripts/pgbackrest.ts";

const timeoutMs = 300_000;

export type Place = {
  readonly top: string;
  /** It has the finished PostgreSQL and pgBackRest of the clone's cache, and nothing else. */
  readonly cache: string;
  readonly cluster: string;
  /** Runs a program there. */
  readonly exec: (command: string, ...args: string[]) => Promise<RunResult>;
  /** Remembers the command, to stop the cluster in the end. */
  readonly quorate: (bin: string, ...args: string[]) => Promise<RunResult>;
};

export async function makePlace(t: Test, user?: OsUser): Promise<Place> {
  const top = fs.mkdtempSync(path.join(tmpdir(), "quorate-npm-"));
  fs.chmodSync(top, 0o755);
  const [cache, cluster] = [path.join(top, "cache"), path.join(top, "cluster")];
  const build = path.dirname((await ensurePostgres()).prefix);
  await ensurePgbackrest({ privateOnly: true });
  fs.mkdirSync(path.join(cache, "postgres"), { recursive: true });
  fs.symlinkSync(build, path.join(cache, "postgres", path.basename(build)));
  fs.symlinkSync(path.join(cacheRoot(), "pgbackrest"), path.join(cache, "pgbackrest"));
  fs.cpSync(path.join(cacheRoot(), "sources"), path.join(cache, "sources"), {
    recursive: true,
    filter: (file) => !file.endsWith(".bz2"),
  });
  if (user !== undefined) {
    await run("chown", ["--recursive", "--no-dereference", `${user.uid}:${user.gid}`, top]);
  }
  const env = {
    PATH: machinePath,
    QUORATE_CACHE_DIR: cache,
    QUORATE_NO_BUILD: "all",
    NODE_COMPILE_CACHE: undefined,
    ...(user && { HOME: top }),
  };
  const exec = (command: string, ...args: string[]) =>
    run(command, args, { cwd: top, env, timeoutMs, ...(user && { user }) });
  let last: string | undefined;
  t.teardown(async () => {
    if (last !== undefined && fs.existsSync(cluster)) {
      await exec(last, "down", "--dir", cluster);
    }
    fs.rmSync(top, { recursive: true, force: true });
  });
  const quorate = (bin: string, ...args: string[]) => {
    last = bin;
    return exec(bin, ...args);
  };
  return { top, cache, cluster, exec, quorate };
}

/** Sources of an installed package that its dist/ has, too. */
export function duplicatedSources(installed: string): string[] {
  return fs.globSync("**/*.{ts,c,h,sql,patch}", {
    cwd: installed,
    exclude: ["dist", "node_modules", "docs", "deploy"],
  });
}

function addonsInUse(cluster: string): string[] {
  const maps = descendants(livePid(paths.supervisorPid(cluster), cluster) ?? -1).map(({ pid }) => {
    try {
      return fs.readFileSync(`/proc/${pid}/maps`, "utf8");
    } catch {
      return ""; // it has ended
    }
  });
  return [...new Set(maps.join("").match(/\/\S+\/batch-\S+\.node/g))].map((file) => path.dirname(file));
}

/** Leaves the cluster running, with a table "kept" of one row. */
export async function runsCluster(t: Test, place: Place, bin: string, ...options: string[]): Promise<void> {
  const dir = ["--dir", place.cluster];
  const size = ["--nodes", "1", "--zones", "a", "--base-port", String(await freePortRange())];
  const up = await place.quorate(bin, "up", ...dir, ...size, ...options, "--detach", "--json");
  const { url, webUrl } = JSON.parse(up.stdout);
  const psql = path.join((await ensurePostgres()).bin, "psql");
  const sql = "create table kept as select 42 as n; table kept";
  t.match((await place.exec(psql, "-XAt", url, "-c", sql)).stdout, /^42$/m, "through the gateway");
  t.same(
    addonsInUse(place.cluster),
    [path.join(place.cache, "native")],
    "the native transport, from the cache",
  );
  await place.quorate(bin, "backup", "now", ...dir);
  t.ok(
    JSON.parse((await place.quorate(bin, "backup", "list", "--json", ...dir)).stdout).length > 0,
    "backups",
  );
  const text = async (name: string) => (await fetch(new URL(name, webUrl))).text();
  t.match(await text("/"), /src="\/web\/page\/app\.ts"/, "the web page");
  t.match(await text("/web/client.ts"), /^export /m, "its own modules");
  t.match(await text("/web/preact.js"), /export ?\{/, "its library");
}
