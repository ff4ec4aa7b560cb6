// `npm start` and `npm test` begin here. Plain JavaScript without dependencies: it must run under any Node >= 20, in a
// clone without node_modules, on a machine without a compiler. It installs what is missing and hands over to the
// pinned Node, which runs the TypeScript sources as they are.
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { cacheRoot, giveUp, handOver, isClone, repairClone, root } from "./lib/installation.js";
import { createPostgresUser, failWithLog, installSystemPackages, runLogged, step } from "./lib/system.js";

const modules = path.join(root, "node_modules");
const pinnedNode = path.join(modules, "node", "bin", "node");

const help = `Usage: node scripts/bootstrap.js <task> [arguments]

Tasks:
  system    as root, install missing system packages and make the user postgres; else say how
  prepare   install missing system packages and npm dependencies
  start     the same, build PostgreSQL if needed, then run \`quorate up\` with the arguments
  test      the same, build PostgreSQL if needed, then run the tests

Environment:
  QUORATE_RELEASE_ARCHIVE   the path or URL of a release archive, whose programs are used instead of a build
  QUORATE_SOURCE_DIR   a folder with PostgreSQL's source tarball, for use without a network
  QUORATE_POSTGRES_VERSION   a major (18) or a minor (17.12) of PostgreSQL, or "newest" (default: the pinned one)
  QUORATE_CACHE_DIR    directory of built programs (default: /var/cache/quorate for root, otherwise ~/.cache/quorate)
`;

function readJson(file) {
  try {
    return JSON.parse(readFileSync(file, "utf8"));
  } catch {
    return undefined;
  }
}

/** An optional package may be missing, unless we ask for it ourselves and it runs on every platform. */
function mayBeMissing(lock, where) {
  const entry = lock.packages[where];
  const isOurs = lock.packages[""]?.optionalDependencies?.[where.replace("node_modules/", "")] !== undefined;
  const isForAllPlatforms = entry.os === undefined && entry.cpu === undefined;
  return (entry.optional === true || entry.devOptional === true) && !(isOurs && isForAllPlatforms);
}

/** True if every package of the lock file that belongs on this machine is installed in that version. */
function installedMatchesLock(lock) {
  const installed = readJson(path.join(modules, ".package-lock.json"))?.packages;
  if (installed === undefined) {
    return false;
  }
  for (const [where, entry] of Object.entries(lock.packages)) {
    if (where === "" || entry.link === true || mayBeMissing(lock, where)) {
      continue;
    }
    if (!where.startsWith("node_modules/")) {
      continue;
    }
    if (installed[where]?.version !== entry.version) {
      return false;
    }
  }
  return true;
}

function pinnedNodeWorks(lock) {
  const wanted = lock.packages["node_modules/node"]?.version;
  const result = spawnSync(pinnedNode, ["--version"], { encoding: "utf8" });
  return result.error === undefined && result.stdout.trim() === `v${wanted}`;
}

async function installNpmDependencies() {
  const lockFile = path.join(root, "package-lock.json");
  const lockText = readFileSync(lockFile, "utf8");
  const lock = JSON.parse(lockText);
  const hash = createHash("sha256").update(lockText).digest("hex");
  const marker = path.join(modules, ".quorate-lock");
  const isCurrent = existsSync(marker) && readFileSync(marker, "utf8") === hash;
  if (isCurrent && existsSync(pinnedNode)) {
    return;
  }
  if (!installedMatchesLock(lock) || !pinnedNodeWorks(lock)) {
    const install = ["npm", "ci", "--include=dev", "--no-audit", "--no-fund"];
    if (!(await step("installing npm packages", () => runLogged(install)))) {
      failWithLog("npm ci failed");
    }
    // npm may be set to run no install scripts; this one brings the pinned Node.
    if (!pinnedNodeWorks(lock)) {
      await runLogged([process.execPath, "installArchSpecificPackage.js"], path.join(modules, "node"));
    }
    if (!pinnedNodeWorks(lock)) {
      failWithLog(`the pinned Node could not be installed at ${pinnedNode}`);
    }
  }
  writeFileSync(marker, hash);
}

/**
 * With a release archive nothing is compiled, so no compiler is installed. An archive that an earlier command has put into
 * the cache may be for other sources. Then the build itself asks for the packages.
 */
function usesArchive(args) {
  const archives = path.join(cacheRoot(), "archives");
  return (
    args.some((arg) => /^--release-archive(=|$)/.test(arg)) ||
    Boolean(process.env.QUORATE_RELEASE_ARCHIVE) ||
    (existsSync(archives) && readdirSync(archives).some((name) => name.startsWith("for-")))
  );
}

function start(args) {
  const asMachines = args.some((arg) => /^--(no-gateway|shards)\b/.test(arg)) ? [] : ["--as-machines"];
  const launcher = path.join(root, "cli/bin/quorate.js");
  handOver(isClone ? pinnedNode : process.execPath, [launcher, "up", ...asMachines, ...args], environment());
}

function environment() {
  return {
    // As in cli/bin/quorate.js.
    ...(isClone && { NODE_COMPILE_CACHE: path.join(modules, ".cache", "quorate") }),
    ...process.env,
    PATH: [path.dirname(pinnedNode), path.join(modules, ".bin"), process.env.PATH].join(":"),
    NODE_USE_ENV_PROXY: "1",
    QUORATE_SETUP_MS: String(Math.round(performance.now())),
  };
}

async function main() {
  const [task, ...args] = process.argv.slice(2);
  if (task === "--help" || task === "-h") {
    return process.stdout.write(help);
  }
  if (!["system", "prepare", "start", "test"].includes(task)) {
    process.stderr.write(help);
    process.exit(2);
  }
  const major = Number(process.versions.node.split(".")[0]);
  if (major < 20) {
    giveUp(`Node ${process.versions.node} is too old: 20 or newer is needed`);
  }
  if (process.platform !== "linux") {
    giveUp(
      `servers need Linux, and this is ${process.platform}. To manage a cluster from here, see docs/install.md.`,
    );
  }
  if (task === "test" && !isClone) {
    giveUp("the npm package has no tests: run them in a clone");
  }
  const forBuilding = task === "test" || !usesArchive(args);
  await installSystemPackages({ forTests: task === "test", forBuilding, sudo: task !== "system" });
  await createPostgresUser();
  if (task !== "system" && isClone) {
    await installNpmDependencies();
    repairClone();
  }
  if (task === "start") {
    start(args);
  } else if (task === "test") {
    handOver(pinnedNode, [path.join(root, "scripts", "test.ts"), ...args], environment());
  }
}

await main().catch((error) => giveUp(error.message));
