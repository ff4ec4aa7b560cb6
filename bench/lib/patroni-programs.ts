/** Patroni from PyPI and Debian's etcd, in the cache. Neither is installed, so no service starts. */
import { existsSync } from "node:fs";
import { readdir, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { makeCacheDirectory } from "@quorate/config/programs/cache.ts";
import { unpack } from "@quorate/config/programs/private-root.ts";

export type PatroniPrograms = { readonly patroni: string; readonly etcd: string; readonly versions: string };

const limits = { timeoutMs: 600_000 };

export async function patroniPrograms(): Promise<PatroniPrograms> {
  const cache = makeCacheDirectory("patroni");
  const [venv, complete] = [path.join(cache, "venv"), path.join(cache, "complete")];
  if (!existsSync(complete)) {
    console.error("fetching Patroni and etcd; this needs Debian's python3-venv");
    // Debian's Python: the user postgres may be unable to read another one.
    await run("/usr/bin/python3", ["-m", "venv", "--clear", venv], limits);
    await run(path.join(venv, "bin/pip"), ["install", "patroni[etcd3,psycopg2-binary]"], limits);
    await run("apt-get", ["download", "etcd-server"], { ...limits, cwd: cache });
    for (const deb of (await readdir(cache)).filter((name) => name.endsWith(".deb"))) {
      await unpack([path.join(cache, deb)], path.join(cache, "root"));
      await rm(path.join(cache, deb));
    }
    await writeFile(complete, "");
  }
  const programs = { patroni: path.join(venv, "bin/patroni"), etcd: path.join(cache, "root/usr/bin/etcd") };
  const said = await Promise.all(Object.values(programs).map((program) => run(program, ["--version"])));
  return { ...programs, versions: said.map(({ stdout }) => stdout.split("\n")[0]).join(", ") };
}
