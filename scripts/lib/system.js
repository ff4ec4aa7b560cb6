// What Quorate needs of the machine, and only root can give. Plain JavaScript for any Node >= 20.
import { spawn, spawnSync } from "node:child_process";
import { appendFileSync, closeSync, mkdtempSync, openSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { makeCacheDirectory, root } from "./installation.js";

const isRoot = process.getuid?.() === 0;
const tailLines = 30;
let log;

export function say(text) {
  process.stderr.write(`${text}\n`);
}

/** Runs a program with its output in the log. Resolves to whether it has succeeded. */
export async function runLogged([command, ...args], cwd = root) {
  log ??= path.join(makeCacheDirectory("logs") ?? mkdtempSync(path.join(tmpdir(), "quorate-")), "setup.log");
  try {
    appendFileSync(log, `\n### ${new Date().toISOString()} ${[command, ...args].join(" ")}\n`);
  } catch {
    // The cache is another user's.
    log = path.join(mkdtempSync(path.join(tmpdir(), "quorate-")), "setup.log");
  }
  const output = openSync(log, "a");
  const child = spawn(command, args, { cwd, stdio: ["ignore", output, output] });
  closeSync(output);
  return new Promise((resolve) => {
    child.on("error", (error) => {
      appendFileSync(log, `${error.message}\n`);
      resolve(false);
    });
    child.on("exit", (code) => resolve(code === 0));
  });
}

export function failWithLog(text) {
  const lines = readFileSync(log, "utf8").trimEnd().split("\n");
  throw new Error(`${text}. The end of ${log}:\n${lines.slice(-tailLines).join("\n")}`);
}

/** One line, as lib/config/src/programs/progress.ts writes them. On a terminal its seconds count. */
export async function step(title, work) {
  const show = (end) =>
    process.stderr.write(`[${String(Math.round(process.uptime())).padStart(4)} s] ${title}${end}`);
  show(process.stderr.isTTY ? "\r" : "\n");
  const clock = process.stderr.isTTY ? setInterval(show, 1000, "\r") : undefined;
  const result = await work();
  if (clock !== undefined) {
    clearInterval(clock);
    show("\n");
  }
  return result;
}

/** Undefined: this system has no dpkg. */
function missingOf(wanted) {
  const format = ["$", "{Package} $", "{db:Status-Status}\n"].join("");
  const query = spawnSync("dpkg-query", ["-W", "-f", format, ...wanted], { encoding: "utf8" });
  const lines = query.stdout?.split("\n");
  return query.error === undefined
    ? wanted.filter((name) => !lines.includes(`${name} installed`))
    : undefined;
}

/** Asks for the password now, if there is a terminal: the commands themselves run without one. */
function maySudo(why) {
  if (spawnSync("sudo", ["-n", "true"], { stdio: "ignore" }).status === 0) {
    return true;
  }
  if (!process.stdin.isTTY) {
    return false;
  }
  say(why);
  return spawnSync("sudo", ["-v"], { stdio: "inherit" }).status === 0;
}

/** Without `sudo`, only root installs: others are told the command. */
export async function installSystemPackages({
  forTests = false,
  forBuilding = true,
  sudo = false,
  also = [],
}) {
  const lists = JSON.parse(readFileSync(path.join(root, "scripts", "system-packages.json"), "utf8"));
  const ofTests = forTests ? [...lists.tests, ...(isRoot ? lists.testsAsRoot : [])] : [];
  const needed = missingOf([...(forBuilding ? lists.system : lists.withArchive), ...ofTests, ...also]);
  if (needed === undefined && !forBuilding) {
    return;
  }
  if (needed === undefined) {
    say("This is not a Debian-like system. Install these yourself: a C compiler, make, bison, flex, perl,");
    say("and the headers of readline, zlib, OpenSSL, ICU, lz4, zstd, OpenLDAP, Kerberos and PAM.");
    return;
  }
  if (needed.length === 0) {
    return;
  }
  // They come with the others. For them alone nobody needs root or a network.
  const missing = [...needed, ...(lists.optional === undefined ? [] : missingOf(lists.optional))];
  const install = ["apt-get", "install", "--yes", "--no-install-recommends", ...missing];
  if (!isRoot && !(sudo && maySudo(`Quorate needs these packages: ${missing.join(" ")}`))) {
    throw new Error(
      "Quorate needs system packages that only root can install. Run this, then try again:\n" +
        `  sudo sh -c 'apt-get update && ${install.join(" ")}'`,
    );
  }
  const asRoot = [...(isRoot ? [] : ["sudo", "-n"]), "env", "DEBIAN_FRONTEND=noninteractive"];
  const count = missing.length === 1 ? missing[0] : `${missing.length} system packages`;
  const installed = await step(`installing ${count}`, async () => {
    // If it fails, the old lists may do.
    await runLogged([...asRoot, "apt-get", "update"]);
    // A new machine often updates itself in its first minutes.
    return runLogged([...asRoot, ...install, "-o", "DPkg::Lock::Timeout=300"]);
  });
  if (!installed) {
    failWithLog("the system packages could not be installed");
  }
}

/** Postgres refuses to run as root: root needs a user to run it as. */
export async function createPostgresUser() {
  if (!isRoot || spawnSync("getent", ["passwd", "postgres"]).status === 0) {
    return;
  }
  const home = ["--home-dir", "/var/lib/postgresql", "--create-home", "--shell", "/bin/bash"];
  const made = await step("creating the system user postgres, which will run PostgreSQL", () =>
    runLogged(["/usr/sbin/useradd", "--system", "--user-group", ...home, "postgres"]),
  );
  if (!made) {
    failWithLog("the user postgres could not be created");
  }
}
