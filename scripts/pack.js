// npm runs this when it packs a clone. Plain JavaScript for any Node >= 20, in a clone without node_modules too.
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, realpathSync, rmSync, unlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { giveUp, isClone, nodePackage, pinnedNode, root } from "./lib/installation.js";

const help = `Usage: node scripts/pack.js [--from-git | --this-node | --clean]

Writes dist/, the JavaScript that an npm package runs. npm pack calls it.
  --from-git   only if npm has cloned this repository to install it
  --this-node  don't look for the pinned Node
  --clean      remove dist/
`;

function runAgainWith(node) {
  const args = ["--disable-warning=ExperimentalWarning", fileURLToPath(import.meta.url), "--this-node"];
  process.exitCode = spawnSync(node, args, { stdio: "inherit" }).status ?? 1;
}

function runAgainWithFetchedNode(version) {
  const prefix = mkdtempSync(path.join(tmpdir(), "quorate-node-"));
  // The options of the npm that runs us are in the environment.
  const options = [
    "--global=false",
    "--location=project",
    "--dry-run=false",
    "--no-save",
    "--loglevel=error",
  ];
  const { status } = spawnSync(
    "npm",
    ["install", "--prefix", prefix, ...options, `${nodePackage}@${version}`],
    {
      cwd: prefix,
      stdio: ["ignore", "ignore", "inherit"],
    },
  );
  if (status === 0) {
    runAgainWith(path.join(prefix, "node_modules", nodePackage, "bin/node"));
  }
  rmSync(prefix, { recursive: true, force: true });
  if (status !== 0) {
    giveUp(`npm could not fetch ${nodePackage}@${version}, which turns the sources into JavaScript`);
  }
}

/**
 * To install from git, npm runs a second npm in its temporary clone. That inherits --global, and links the clone to
 * where the package belongs. The first npm would unpack through the link, and then delete the clone.
 */
function removeLinkToClone() {
  const place = path.join(process.env.npm_config_global_prefix ?? "/", "lib/node_modules/quorate");
  if (existsSync(place) && realpathSync(place) === root) {
    unlinkSync(place);
    mkdirSync(place);
  }
}

async function main(option) {
  if (option === "--help") {
    return process.stdout.write(help);
  }
  // npm runs "prepare" after every install in a clone, and no other script when it installs from git.
  if (option === "--from-git") {
    const isSecondNpm = process.env._PACOTE_NO_PREPARE_ !== undefined;
    if (isSecondNpm || !path.basename(root).startsWith("git-clone")) {
      return;
    }
    removeLinkToClone();
  }
  if (isClone) {
    rmSync(path.join(root, "dist"), { recursive: true, force: true });
  }
  if (option === "--clean") {
    return;
  }
  if (option === "--this-node" || Number.parseInt(process.versions.node, 10) >= 24) {
    process.removeAllListeners("warning"); // Node calls the stripping of types experimental
    return (await import("./lib/dist.js")).makeDist(root);
  }
  const node = pinnedNode();
  const { devDependencies } = JSON.parse(readFileSync(path.join(root, "package.json"), "utf8"));
  // One in a directory above a clone is somebody else's.
  const isOurs = node !== undefined && (!isClone || node.startsWith(`${root}/`));
  return isOurs ? runAgainWith(node) : runAgainWithFetchedNode(devDependencies.node);
}

await main(process.argv[2]);
