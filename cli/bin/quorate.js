#!/usr/bin/env node
// Plain JavaScript on purpose: it must start under any Node >= 20 and hand over to the Node that package.json pins.
// That runs a clone's TypeScript as it is, and an npm package's dist/.
import { spawnSync } from "node:child_process";
import { accessSync, constants, existsSync, readFileSync, realpathSync, statSync } from "node:fs";
import path from "node:path";
import { pathToFileURL } from "node:url";
import {
  giveUp,
  handOver,
  isClone,
  makeCacheDirectory,
  nodePackage,
  pinnedNode,
  repairClone,
  root,
} from "../../scripts/lib/installation.js";

/** Programs of their own, which a service manager runs. All other words are commands of the command line. */
const programs = new Map([
  ["gateway", "gateway/src/main.ts"],
  ["operator", "operator/src/main.ts"],
  ["pod", "operator/src/pod-main.ts"],
  ["orchestrator", "orchestrator/src/orchestrator-main.ts"],
  ["sidecar", "sidecar/src/main.ts"],
  ["worker", "lib/control/src/worker-main.ts"],
]);
const [word = ""] = process.argv.slice(2);
const program = programs.get(word);
const name = program ?? "cli/src/main.ts";
const main = path.join(root, isClone ? name : `dist/${name.replace(/\.ts$/, ".js")}`);
const isClient =
  !isClone && JSON.parse(readFileSync(path.join(root, "package.json"), "utf8")).name === "quorate-client";

// Its URL may have a password, and everybody can see the arguments of a process.
if (process.argv.includes("import")) {
  process.title = "quorate import";
} else if (process.argv.includes("shard") && process.argv.includes("plan")) {
  process.title = "quorate shard plan";
}

function findNode() {
  const pinned = pinnedNode();
  if (pinned !== undefined) {
    return pinned;
  }
  if (isClone) {
    giveUp('the npm dependencies are not installed. Run "npm start" (or "npm install") in the clone first.');
  }
  if (Number.parseInt(process.versions.node, 10) < 26) {
    giveUp(
      isClient || process.platform !== "linux"
        ? `this is Node ${process.versions.node}, and the command needs Node 26 or newer. Install that first.`
        : `the package ${nodePackage} is missing. Install Quorate with --include=optional, or use Node 26.`,
    );
  }
  return process.execPath;
}

/** The commands that need Linux say so themselves (lib/common/src/platform.ts). */
function checkPlatform() {
  if (!["linux", "darwin"].includes(process.platform)) {
    giveUp(`Quorate runs on Linux, and its command line also on macOS, but not on ${process.platform}`);
  }
  if (program !== undefined && process.platform !== "linux") {
    giveUp(`the ${word} needs Linux, and this is macOS. Run it on a Linux machine that has Quorate.`);
  }
  if (program !== undefined && isClient) {
    giveUp(`the package quorate-client has no ${word}. Run it on a machine that has the package quorate.`);
  }
}

/** npm has installed this from git without running its scripts, so that step is still to do. */
function finishInstallation(node) {
  const pack = path.join(root, "scripts/pack.js");
  try {
    accessSync(root, constants.W_OK);
  } catch {
    giveUp(
      `npm has installed Quorate without running its scripts. Finish that with:\n  sudo ${node} ${pack}`,
    );
  }
  if (spawnSync(node, [pack], { stdio: ["ignore", 2, 2] }).status !== 0) {
    giveUp(`${pack} failed (see above)`);
  }
}

/** Node runs the code that is in there, so no other user may be able to change it. */
function compileCache() {
  if (isClone) {
    // A user that could change it could change the dependencies, too.
    return path.join(root, "node_modules", ".cache", "quorate");
  }
  const directory = makeCacheDirectory("compiled", String(process.getuid()));
  return directory !== undefined && statSync(directory).uid === process.getuid() ? directory : undefined;
}

if (!isClone) {
  checkPlatform();
}
const node = findNode();
if (isClone) {
  repairClone();
} else if (!existsSync(main)) {
  finishInstallation(node);
}
// Every program that this one starts uses it.
const compiled = process.env.NODE_COMPILE_CACHE ?? compileCache();
if (compiled !== undefined) {
  process.env.NODE_COMPILE_CACHE = compiled;
}

// Under npx this may be the pinned Node already, and a command needs no second process.
if (program === undefined && realpathSync(node) === process.execPath) {
  if (compiled !== undefined) {
    process.getBuiltinModule("node:module").enableCompileCache(compiled);
  }
  await import(pathToFileURL(main).href);
} else {
  handOver(node, [main, ...process.argv.slice(program === undefined ? 2 : 3)]);
}
