// needs: postgres
// timeout: 60 minutes
/** npm pack, npm install, quorate up, and a newer package under the running node. package/ways.slow.test.ts has more ways in. */
import * as fs from "node:fs";
import { isBuiltin } from "node:module";
import path from "node:path";
import { readJsonFile, run, runningRelease } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { installPackage, packClone } from "@quorate/lab/machines/npm-package.ts";
import { test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { duplicatedSources, makePlace, runsCluster } from "../package/lib.ts";

/** Of the programs: imports that the package doesn't declare, and paths of sources, which it doesn't run. */
function strayNames(installed: string): string[] {
  const manifest = readJsonFile<Record<string, object>>(path.join(installed, "package.json"));
  const dependencies = { ...manifest["dependencies"], ...manifest["optionalDependencies"] };
  const dist = path.join(installed, "dist");
  return fs.globSync("{*,lib/*,services/*}/src/**/*.js", { cwd: dist }).flatMap((file) => {
    const text = fs.readFileSync(path.join(dist, file), "utf8");
    const imported = [...text.matchAll(/^(?:import|export|\}).* from "([^"]+)";$|\bimport\("([^"]+)"\)/gm)];
    const isThere = (name: string): boolean =>
      name.startsWith(".")
        ? name.endsWith(".js") && fs.existsSync(path.resolve(dist, file, "..", name))
        : isBuiltin(name) || (/^(@[^/]+\/)?[^/]+/.exec(name)?.[0] ?? "") in dependencies;
    const missing = imported.map(([, a, b]) => a ?? b ?? "").filter((name) => !isThere(name));
    const sources = file.startsWith("services/web/")
      ? []
      : (text.match(/\b(resolve|join|URL)\(.*\.ts["`]/g) ?? []);
    return [...missing, ...sources].map((name) => `${file}: ${name}`);
  });
}

async function withVersion(tarball: string, version: string): Promise<string> {
  const cwd = path.dirname(tarball);
  await run("tar", ["--extract", "--file", tarball], { cwd, timeoutMs: 120_000 });
  for (const file of ["package.json", "dist/package.json"].map((name) => path.join(cwd, "package", name))) {
    fs.writeFileSync(file, JSON.stringify({ ...readJsonFile<object>(file), version }));
  }
  await run("tar", ["--create", "--gzip", "--file", "next.tgz", "package"], { cwd, timeoutMs: 120_000 });
  return path.join(cwd, "next.tgz");
}

test("the tarball, in a project whose npm runs no scripts", async (t) => {
  const place = await makePlace(t);
  const tarball = await packClone(place.top);
  const project = path.join(place.top, "project");
  const bin = await installPackage(tarball, project, ["--ignore-scripts"]);
  const installed = path.join(project, "node_modules/quorate");
  const everything = () => fs.readdirSync(project, { recursive: true }).length;
  const fileCount = everything();

  t.same(strayNames(installed), []);
  t.same(duplicatedSources(installed), []);
  const user = path.join(project, "user.mjs");
  fs.writeFileSync(user, 'import { parseRule } from "quorate/consensus"; console.log(parseRule("n1").ok);');
  t.equal((await place.exec("node", user)).stdout, "true\n", "a library, on the machine's Node");
  fs.rmSync(user);

  await runsCluster(t, place, bin, "--as-machines");
  t.equal(everything(), fileCount, "nothing is written into the installation");

  // The node gets the PostgreSQL of an earlier release, which has another name in another cache.
  const { prefix } = await ensurePostgres();
  const [key, extension] = [path.basename(path.dirname(prefix)), path.basename(prefix)];
  const builds = path.join(place.top, "other-cache/postgres");
  const earlier = path.join(builds, key.replace(/\w+$/, "0".repeat(12)));
  fs.mkdirSync(builds, { recursive: true });
  fs.cpSync(path.join(place.cache, "sources"), path.join(builds, "../sources"), { recursive: true });
  fs.symlinkSync(path.dirname(prefix), earlier);
  const quorate = (...args: string[]) => place.quorate(bin, ...args, "--dir", place.cluster);
  await quorate("cluster", "upgrade", "--bin-dir", path.join(earlier, extension, "bin"));

  const next = runningRelease.replace(/\d+$/, "99");
  await installPackage(await withVersion(tarball, next), project, ["--ignore-scripts"]);
  t.match(JSON.parse((await quorate("up", "--json")).stdout), { ranAlready: true }, "it knows its processes");
  await t.rejects(quorate("cluster", "upgrade"), /n1 lacks the PostgreSQL .*quorate prepare/);
  fs.symlinkSync(path.dirname(prefix), path.join(builds, key));
  t.match((await quorate("cluster", "upgrade")).stdout, `n1 runs Quorate ${next} `);
  t.match(readJsonFile(paths.sidecarConfig(place.cluster, "n1")), {
    postgres: { binDir: path.join(builds, key, extension, "bin") },
  });
  const { stdout } = await place.quorate(bin, "psql", "--dir", place.cluster, "--", "-XAtc", "table kept");
  t.equal(stdout, "42\n");
});
