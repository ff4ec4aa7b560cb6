// needs: postgres
// timeout: 60 minutes
/** The two packages of a release: their types, and quorate-client in front of a cluster, on Linux and as if on macOS. */
import * as fs from "node:fs";
import path from "node:path";
import { freePortRange, readJsonFile, run } from "@quorate/common";
import { installPackage } from "@quorate/lab/machines/npm-package.ts";
import { type Test, test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { repoRoot } from "../../scripts/lib/repo.ts";
import { packageNpm } from "../../scripts/package-npm.ts";
import { duplicatedSources, makePlace } from "./lib.ts";

const timeoutMs = 600_000;

/** Each expected error shows that the name has a real type. */
const consumer = (name: string): string => `
import { nodeId, type NodeId, parseRule } from "${name}/consensus";
const parsed: boolean = parseRule("n1").ok;
const id: NodeId = nodeId("n1");
// @ts-expect-error
const plain: NodeId = "n1";
// @ts-expect-error
parseRule(1);
`;

const exportsOf = (installed: string): string[] =>
  fs.globSync("**/*.js", { cwd: path.join(installed, "dist/exports") }).map((file) => file.slice(0, -3));

/** With every export, and without skipLibCheck, so that the declarations themselves are checked. */
async function checkTypes(t: Test, project: string, name: string): Promise<void> {
  const all = exportsOf(path.join(project, "node_modules", name)).map(
    (each, at) => `export * as m${at} from "${name}/${each}";\n`,
  );
  fs.writeFileSync(path.join(project, "user.mts"), consumer(name) + all.join(""));
  const compiler = path.join(repoRoot, "node_modules/typescript/bin/tsc");
  const options = "--noEmit --strict --module nodenext --target es2024 --types node user.mts".split(" ");
  const { stdout } = await run(process.execPath, [compiler, ...options], {
    cwd: project,
    okCodes: [0, 1, 2],
    timeoutMs,
  });
  t.equal(stdout, "", `${name}: ${all.length} exports have types`);
}

const calls = [
  "status",
  "status --json --check",
  "url",
  "explain",
  "events",
  "logs n1",
  "sessions",
  "locks",
  "queries",
  "tables",
  "history",
  "cluster set work_mem=5MB",
  "role create bob",
  "database create shop",
  "certs operator alice --out alice.pem",
  "backup now",
  "backup list",
  "restore latest --dry-run",
  "cluster restart",
  "job list",
  "web login alice",
  "support-bundle",
  "cluster upgrade --dry-run",
  "shard plan",
];

const needServers = [
  "up --dir DIR",
  "down --dir DIR",
  "prepare",
  "node init --address 10.0.1.1 --single --no-backup --dir DIR",
  "node run --dir DIR",
  "branch --into copy --dir DIR",
  "fleet up --dir DIR",
  "fleet run host",
  "sidecar --config sidecar.json",
];

test("the packages of a release", async (t) => {
  const place = await makePlace(t);
  const tarballs = await packageNpm({ out: place.top });
  const [server, laptop] = [path.join(place.top, "server"), path.join(place.top, "laptop")];
  const bin = await installPackage(tarballs.full, server, ["--ignore-scripts"]);
  const client = await installPackage(tarballs.client, laptop, ["--ignore-scripts"]);
  const [full, lean] = [
    path.join(server, "node_modules/quorate"),
    path.join(laptop, "node_modules/quorate-client"),
  ];
  t.same([full, lean].flatMap(duplicatedSources), []);
  t.same(readJsonFile<{ scripts: object }>(path.join(full, "package.json")).scripts, {
    start: "node scripts/bootstrap.js start",
  });
  t.same(
    fs.globSync(["node_modules/{node-*,@kubernetes,@opentelemetry/core}", "**/*.patch"], { cwd: laptop }),
    [],
  );
  t.comment((await run("du", ["-sm", server, laptop], { timeoutMs })).stdout);
  await checkTypes(t, server, "quorate");
  await checkTypes(t, laptop, "quorate-client");
  const imports = exportsOf(lean).map((each) => `import "quorate-client/${each}";\n`);
  fs.writeFileSync(path.join(laptop, "user.mjs"), imports.join(""));
  await t.resolves(
    place.exec(process.execPath, path.join(laptop, "user.mjs")),
    "the client has what its exports import",
  );

  const port = await freePortRange();
  const size = ["--nodes", "1", "--zones", "a", "--base-port", String(port)];
  await place.quorate(bin, "up", "--dir", place.cluster, ...size, "--as-machines", "--detach");
  const cert = path.join(place.top, "operator.pem");
  await place.quorate(bin, "certs", "operator", "laptop", "--out", cert, "--dir", place.cluster);
  const { nodes } = readJsonFile<{ nodes: { ports: { grpc: number } }[] }>(
    path.join(place.cluster, "cluster.json"),
  );
  const home = path.join(place.top, "home");
  fs.mkdirSync(home);
  const env = {
    HOME: home,
    XDG_CONFIG_HOME: undefined,
    PATH: `${(await ensurePostgres()).bin}:/usr/bin:/bin`,
    QUORATE_CACHE_DIR: path.join(place.top, "laptop-cache"),
    NODE_COMPILE_CACHE: undefined,
    XDG_DATA_HOME: undefined,
    QUORATE_DIR: undefined,
    QUORATE_TEST_PROGRAMS: "node,psql,tar",
  };
  const macos = ["--import", path.join(import.meta.dirname, "macos.js")];
  const command = (before: string[], words: string, ...more: string[]) =>
    run(process.execPath, [...before, client, ...words.split(" "), ...more], {
      cwd: home,
      env,
      timeoutMs,
      okCodes: [0, 1, 99],
    });

  for (const words of needServers.map((each) => each.replace("DIR", path.join(home, "new")))) {
    t.match(
      await command(macos, words),
      { code: 1, stderr: /needs Linux, and this is macOS/ },
      `macOS: ${words}`,
    );
    t.match(await command([], words), { code: 1, stderr: /package quorate-client/ }, `Linux: ${words}`);
  }
  t.same(fs.readdirSync(home), [], "nothing was made");
  const at = `127.0.0.1:${(nodes[0]?.ports.grpc ?? 0) - 3}`;
  for (const words of [`context --at ${at} --cert ${cert}`, ...calls]) {
    const { code, stdout, stderr } = await command(macos, words);
    t.equal(code, 0, `macOS: ${words}`, { stdout, stderr });
  }
  t.match(await command(macos, "doctor"), { stdout: /ONE COPY/ });
  t.match(await command(macos, "psql -- -XAtc", "show work_mem"), { stdout: "5MB\n" });
  t.match(await command(macos, "psql --superuser -- -XAtc", "select user"), { stdout: "postgres\n" });
});
