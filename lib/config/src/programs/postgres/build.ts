/**
 * Builds in the cache:
 *
 *   postgres/<version>-<variant>-<hash>/
 *     src/            the patched, built tree: Postgres's own test suites run in it
 *     install/        its installation, without our extension
 *     ext-<hash>/     a hard-linked copy of it with one state of the extension: what everybody runs
 *     ext-<hash>-assert/   the same, with the extension's assertions switched on
 *     quick/          the rules of quick.mk, and the precompiled header for the extension
 *     build.log, ext-<hash>.log
 *     complete.json   written last: without it the rest is rubble of an interrupted build
 *
 * A new state of the extension gets a new directory, so that clusters which run from an older one are not disturbed.
 */
import { spawn } from "node:child_process";
import {
  chmodSync,
  createWriteStream,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
} from "node:fs";
import { cp, rename, rm, writeFile } from "node:fs/promises";
import { availableParallelism } from "node:os";
import path from "node:path";
import { commonErrors, run } from "@quorate/common";
import { type Progress, silent } from "../progress.ts";
import { type BuildPlan, type Changes, extensionInputs, extensionKey } from "./plan.ts";
import { ensureSource } from "./source.ts";

type Step = { readonly what: string; readonly log: string };

function lastLines(file: string, count: number): string {
  const lines = existsSync(file) ? readFileSync(file, "utf8").trimEnd().split("\n") : [];
  return lines.slice(-count).join("\n");
}

/**
 * The command runs in a process group of its own, beside a reader of our pipe. However we end, the pipe closes, and the
 * reader kills the group: a make that went on would write into the directory of the next build.
 * All users must be able to read what root builds, and no other user may change it.
 */
const guarded = `umask 022
(read -r _ <&3; kill -KILL 0) >/dev/null 2>&1 &
exec "$@" 3<&-`;

/** Runs one command of a build; its output goes to the log, the end of the log into the error. */
export async function execute(
  step: Step,
  cwd: string,
  command: string,
  args: readonly string[],
): Promise<void> {
  const log = createWriteStream(step.log, { flags: "a" });
  log.write(`\n### ${step.what}\n### ${[command, ...args].join(" ")}\n`);
  const failure = await new Promise<string | undefined>((resolve) => {
    const child = spawn("sh", ["-c", guarded, "sh", command, ...args], {
      cwd,
      env: { ...process.env, LC_ALL: "C", MAKEFLAGS: "", MAKELEVEL: "" },
      stdio: ["ignore", "pipe", "pipe", "pipe"],
      detached: true,
    });
    child.stdout?.pipe(log, { end: false });
    child.stderr?.pipe(log, { end: false });
    child.on("error", (error) => resolve(error.message));
    child.on("exit", () => child.stdio[3]?.destroy());
    child.on("close", (code, signal) => resolve(code === 0 ? undefined : `${signal ?? `exit code ${code}`}`));
  });
  await new Promise((done) => log.end(done));
  if (failure !== undefined) {
    throw commonErrors.error(
      "build_failed",
      `${step.what} failed (${failure}). The end of ${step.log}:\n${lastLines(step.log, 30)}`,
    );
  }
}

/** A process that has just been killed may still finish a write. */
const removeTree = (directory: string) => rm(directory, { recursive: true, force: true, maxRetries: 10 });

/** About as many as a whole build makes. */
const expectedObjects = 1460;
const countIntervalMs = 10_000;

/** Tells how far `work` is, by the object files in the tree. */
async function counting(tree: string, tell: (done: number) => void, work: Promise<void>): Promise<void> {
  const timer = setInterval(() => {
    try {
      const names = readdirSync(tree, { recursive: true, encoding: "utf8" });
      tell(names.filter((name) => name.endsWith(".o")).length / expectedObjects);
    } catch {
      // make has just removed a directory
    }
  }, countIntervalMs);
  await work.finally(() => clearInterval(timer));
}

const quickRulesIn = (directory: string): string => path.join(directory, "quick/quick.mk");

export function isComplete(directory: string): boolean {
  return existsSync(path.join(directory, "complete.json"));
}

export function unpackSource(tarball: string, tree: string, log: string): Promise<void> {
  const args = ["--extract", "--bzip2", "--no-same-owner", "--strip-components=1", "--file", tarball];
  return execute({ what: "unpacking the source", log }, tree, "tar", args);
}

export const patchOptions = ["--strip=1", "--forward", "--fuzz=0", "--no-backup-if-mismatch"];

export async function applyChanges(
  changes: Changes,
  tree: string,
  log: string,
  progress: Progress,
): Promise<void> {
  const stage = (what: string, command: string, args: readonly string[]) => {
    progress(what);
    return execute({ what, log }, tree, command, args);
  };
  for (const { name, file, directory: place } of changes.core) {
    await stage(`adding ${name}`, "install", ["-m", "644", file, path.join(tree, place, name)]);
  }
  for (const { name, content } of changes.patches) {
    const file = path.join(tree, "quorate.patch");
    await writeFile(file, content);
    await stage(`applying ${name}`, "patch", [...patchOptions, "--input", file]);
  }
}

export async function buildPostgres(plan: BuildPlan, directory: string, progress: Progress): Promise<void> {
  const startedMs = performance.now();
  progress("getting the source");
  const source = await ensureSource(plan.release, silent);
  await removeTree(directory);
  const tree = path.join(directory, "src");
  mkdirSync(tree, { recursive: true });
  chmodSync(directory, 0o755); // whatever the umask
  const log = path.join(directory, "build.log");
  const command = (what: string, program: string, args: readonly string[]) =>
    execute({ what, log }, tree, program, args);
  progress(`patching and configuring (the log is ${log})`);
  await unpackSource(source, tree, log);
  await applyChanges(plan, tree, log, silent);
  const prefix = path.join(directory, "install");
  await command("configuring", "./configure", [`--prefix=${prefix}`, ...plan.configure, "--quiet"]);
  const make = ["--no-print-directory", "-s"];
  const jobs = `-j${availableParallelism()}`;
  const rules = quickRulesIn(directory);
  const quick: string[] = [];
  progress("compiling", 0);
  if (plan.variant === "release") {
    // Backtraces keep their functions and lines. Describing the variables, too, takes a third of the compiler's time.
    make.push("COPT=-g1");
    await command("adding rules", "install", [
      "-D",
      "-m",
      "644",
      path.join(import.meta.dirname, "quick.mk"),
      rules,
    ]);
    quick.push(`MAKEFILES=${rules}`);
    // Without them the build only takes longer. If the cause matters, the next step reports it.
    await command("precompiling headers", "env", [
      ...quick,
      "make",
      jobs,
      ...make,
      "-C",
      "src/backend",
      "quick-headers",
    ]).catch(() => removeTree(path.dirname(rules)));
  }
  await counting(
    tree,
    (done) => progress("compiling", done),
    command("compiling", "env", [...quick, "make", jobs, ...make, "world-bin"]),
  );
  // The extension needs only "hot-shared".
  await Promise.all(["hot", "cold", "cold-shared"].map((kind) => removeTree(path.join(rules, "..", kind))));
  progress("installing");
  await command("installing", "make", [...make, "install-world-bin"]);
  // Or a power cut could leave a build that is called complete, and has empty files.
  await command("flushing", "sync", ["--file-system", prefix]);
  const facts = {
    version: plan.release.version,
    variant: plan.variant,
    patches: plan.patches.map(({ name }) => name),
    configure: plan.configure,
    platform: plan.platform,
    seconds: Math.round((performance.now() - startedMs) / 1000),
  };
  await writeFile(path.join(directory, "complete.json"), `${JSON.stringify(facts, null, 2)}\n`, {
    mode: 0o644,
  });
}

/** Where this state of the clone's extension is, or will be, installed; without an extension the plain installation. */
export function prefixFor(root: string, directory: string, asserts = false): string {
  const inputs = extensionInputs(root);
  return path.join(directory, inputs.length === 0 ? "install" : extensionName(root, inputs, asserts));
}

const extensionName = (root: string, inputs: readonly string[], asserts: boolean): string =>
  `ext-${extensionKey(root, inputs)}${asserts ? "-assert" : ""}`;

export async function buildExtension(
  root: string,
  directory: string,
  prefix: string,
  progress: Progress,
  asserts = false,
): Promise<void> {
  const log = `${prefix}.log`;
  const work = `${prefix}.build`;
  const fresh = `${prefix}.new`;
  await Promise.all([log, work, fresh].map(removeTree));
  mkdirSync(work, { recursive: true, mode: 0o755 });
  // A copy is compiled, so that the clone stays clean and several builds don't meet.
  const inputs = extensionInputs(root);
  for (const file of inputs) {
    await cp(path.join(root, file), path.join(work, file), { recursive: true });
  }
  if (path.basename(prefix) !== extensionName(work, inputs, asserts)) {
    throw commonErrors.error(
      "build_failed",
      "the extension's sources changed while they were copied: run it again",
    );
  }
  const stage = (what: string, command: string, args: readonly string[]) =>
    execute({ what, log }, path.join(work, "extension"), command, args);
  progress("compiling the extension");
  await stage("copying the installation", "cp", ["-al", path.join(directory, "install"), fresh]);
  const pgConfig = `PG_CONFIG=${path.join(fresh, "bin/pg_config")}`;
  // PostgreSQL lets an extension with assertions run in a server without them. -O0 makes this second build cheap.
  const options = asserts ? ["COPT=-DUSE_ASSERT_CHECKING -O0"] : [];
  if (!asserts && existsSync(quickRulesIn(directory))) {
    // Not by MAKEFILES, because PGXS looks for the sources beside the first makefile.
    options.push("-f", "Makefile", "-f", quickRulesIn(directory));
  }
  const jobs = `-j${availableParallelism()}`;
  await stage("compiling the extension", "make", [jobs, "--no-print-directory", pgConfig, ...options]);
  await stage("installing the extension", "make", ["--no-print-directory", pgConfig, "install"]);
  await rename(fresh, prefix);
  await rm(work, { recursive: true, force: true });
}

function directoriesInUse(): Set<string> {
  const used = new Set<string>();
  for (const pid of readdirSync("/proc")) {
    try {
      if (/^\d+$/.test(pid)) {
        const program = readlinkSync(`/proc/${pid}/exe`).replace(/ \(deleted\)$/, "");
        used.add(program);
        // A node with added extensions runs a copy of postgres, among links to the rest of the build.
        if (program.endsWith("/bin/postgres")) {
          used.add(realpathSync(path.join(program, "../initdb")));
        }
      }
    } catch {
      // it has ended, or belongs to another user, who has another cache
    }
  }
  return used;
}

/** True while another process builds there. */
async function isLocked(lock: string): Promise<boolean> {
  if (!existsSync(lock)) {
    return false;
  }
  return (await run("flock", ["--nonblock", lock, "true"], { okCodes: [0, 1] })).code === 1;
}

/** Removes all builds but this one, those that a running program was started from, and those that are being made. */
export async function pruneBuilds(keepDirectory: string, lockDirectory: string): Promise<string[]> {
  const parent = path.dirname(keepDirectory);
  const used = [...directoriesInUse()];
  const removed: string[] = [];
  for (const name of readdirSync(parent)) {
    const directory = path.join(parent, name);
    if (directory === keepDirectory || used.some((program) => program.startsWith(`${directory}/`))) {
      continue;
    }
    if (await isLocked(path.join(lockDirectory, name))) {
      continue;
    }
    await rm(directory, { recursive: true, force: true });
    removed.push(directory);
  }
  return removed;
}
