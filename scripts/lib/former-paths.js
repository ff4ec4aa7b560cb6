// Up to release 0.2 every package was at the top level. Running programs remember those paths, and start other programs
// by them after a newer release was installed. Plain JavaScript for any Node >= 20, because the launcher uses it.
import * as fs from "node:fs";
import os from "node:os";
import path from "node:path";

/** Undefined for a file that hasn't moved. */
function formerPathOf(file) {
  return file.startsWith("cli/") ? `orchestrator/${file}` : /^(?:lib|services)\/(.+)/.exec(file)?.[1];
}

/** The programs that have moved, and that a running program of release 0.1 or 0.2 may start. */
export const rememberedPrograms = [
  "cli/src/fleet/agent-main.ts", // by keep.sh of a fleet's host of 0.1, for as long as its service runs
  "cli/src/main.ts", // by the web server of 0.1
  "cli/src/web/main.ts", // by an orchestrator of 0.1
  "lib/control/src/jobs/controller-main.ts", // by a sidecar or a supervisor of 0.2
  "lib/control/src/worker-main.ts", // by the web server of 0.2
  "services/fleet/src/agent-main.ts", // by keep.sh of a fleet's host of 0.2, for as long as its service runs
  "services/materializer/src/main.ts", // by a sidecar
  "services/web-server/src/main.ts", // by an orchestrator of 0.2
];

/** Users compile their own gRPC clients from it. */
export const protoFile = "lib/proto/quorate.proto";

/** Makes these files below `root` reachable at their former paths: a module by a forwarder, another file by a copy. */
export function keepFormerPaths(root, files) {
  for (const file of files.filter((each) => formerPathOf(each) !== undefined)) {
    const former = formerPathOf(file);
    const target = path.relative(path.dirname(former), file);
    const content = /\.[jt]s$/.test(file)
      ? `// Releases up to 0.2 had this module here.\nexport * from "${target}";\n`
      : fs.readFileSync(path.join(root, file));
    // The user that runs PostgreSQL must be able to read it.
    const umask = process.umask(0o022);
    try {
      fs.mkdirSync(path.dirname(path.join(root, former)), { recursive: true });
      fs.writeFileSync(path.join(root, former), content);
    } finally {
      process.umask(umask);
    }
  }
}

/** The kernel counts a process's start in hundredths of a second since the boot. It is the 22nd field. */
function startOf(pid) {
  const fields = fs.readFileSync(`/proc/${pid}/stat`, "latin1").split(") ").at(-1).split(" ");
  return Date.now() - os.uptime() * 1000 + Number(fields[19]) * 10;
}

/** Whether a program of this clone has been running since before the packages moved. */
function runsEarlierRelease(clone) {
  const moved = fs.statSync(path.join(clone, "lib"), { throwIfNoEntry: false });
  if (moved === undefined || process.platform !== "linux") {
    return false;
  }
  // Only the last name counts, because the programs may run from a copy (lib/common/src/program-copy.ts).
  const isProgram = (word) => word.includes(`/${path.basename(clone)}/`) && word.endsWith("main.ts");
  return fs.readdirSync("/proc").some((pid) => {
    try {
      const words = fs.readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0");
      return words.some(isProgram) && startOf(pid) < (moved.birthtimeMs || moved.ctimeMs);
    } catch {
      return false; // It is no process, or it has ended.
    }
  });
}

/** Packages always have the forwarders. A clone gets them only if `git pull` has changed it under running programs. */
export function keepFormerPathsInClone(clone) {
  if (runsEarlierRelease(clone)) {
    keepFormerPaths(clone, rememberedPrograms);
  }
}
