#!/usr/bin/env node
// Plain JavaScript on purpose: it must start under any Node >= 20 and hand over to the Node that package.json pins,
// which runs the TypeScript sources as they are.
import { spawn } from "node:child_process";
import { existsSync, realpathSync } from "node:fs";
import { constants } from "node:os";
import path from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

const here = path.dirname(fileURLToPath(import.meta.url));
const sources = path.join(here, "..", "..", "..");
/** Programs of their own, which a service manager runs. All other words are commands of the command line. */
const programs = new Map([
  ["gateway", "gateway/src/main.ts"],
  ["operator", "operator/src/main.ts"],
  ["pod", "operator/src/pod-main.ts"],
  ["orchestrator", "orchestrator/src/orchestrator-main.ts"],
  ["sidecar", "sidecar/src/main.ts"],
]);
const [word = "", ...rest] = process.argv.slice(2);
const program = programs.get(word);
const started =
  program === undefined
    ? [path.join(here, "..", "src", "main.ts"), ...process.argv.slice(2)]
    : [path.join(sources, program), ...rest];

// Its URL may have a password, and everybody can see the arguments of a process.
if (process.argv.includes("import")) {
  process.title = "quorate import";
}

function pinnedNode() {
  for (let dir = here; ; dir = path.dirname(dir)) {
    const candidate = path.join(dir, "node_modules", "node", "bin", "node");
    if (existsSync(candidate)) {
      return candidate;
    }
    if (dir === path.dirname(dir)) {
      return undefined;
    }
  }
}

const node = pinnedNode();
if (node === undefined) {
  console.error(
    'quorate: the npm dependencies are not installed. Run "npm start" (or "npm install") in the clone first.',
  );
  process.exit(1);
}

// Compiled code is kept beside the dependencies. A user that could change it could change those, too. Every program
// that this one starts uses it.
const compiled = path.join(path.dirname(node), "..", "..", ".cache", "quorate");
process.env.NODE_COMPILE_CACHE ??= compiled;

function runAsChild() {
  const child = spawn(node, started, { stdio: "inherit" });
  // A terminal sends Ctrl-C to the whole process group, so the child has it already; every other signal comes only to us.
  process.on("SIGINT", () => {
    if (!process.stdin.isTTY) {
      child.kill("SIGINT");
    }
  });
  for (const signal of ["SIGTERM", "SIGHUP", "SIGQUIT"]) {
    process.on(signal, () => child.kill(signal));
  }
  child.on("error", (error) => {
    console.error(`quorate: could not start ${node}: ${error.message}`);
    process.exit(1);
  });
  child.on("exit", (code, signal) =>
    process.exit(signal === null ? (code ?? 1) : 128 + (constants.signals[signal] ?? 0)),
  );
}

// Under npx this is the pinned Node already, and a command needs no second process.
if (program === undefined && realpathSync(node) === process.execPath) {
  process.getBuiltinModule("node:module").enableCompileCache();
  await import(pathToFileURL(started[0]).href);
} else {
  runAsChild();
}
