// npm runs this when it packs a clone. Plain JavaScript for any Node >= 20, in a clone without node_modules too.
import { spawnSync } from "node:child_process";
import {
  chmodSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  unlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { hideSources, showSources } from "./lib/hidden-sources.js";
import { giveUp, isClone, nodePackage, pinnedNode, root } from "./lib/installation.js";

const help = `Usage: node scripts/pack.js [--from-git | --this-node | --clean]

Writes dist/, the JavaScript that an npm package runs, and the package's copy of quorate.proto, and keeps the sources
out of the package. In a clone that has its dependencies, dist/ also gets type declarations. npm pack calls it.
  --from-git   only if npm has cloned this repository to install it
  --this-node  don't look for the pinned Node
  --clean      undo all that
`;

function runAgainWith(node) {
  const args = ["--disable-warning=ExperimentalWarning", fileURLToPath(import.meta.url), "--this-node"];
  process.exitCode = spawnSync(node, args, { stdio: "inherit" }).status ?? 1;
}

/** Installs packages into a new directory, whose name begins with `prefix`. */
function fetchPackages(prefix, manifest) {
  const directory = mkdtempSync(prefix);
  writeFileSync(path.join(directory, "package.json"), JSON.stringify(manifest));
  // The options of the npm that runs us are in the environment.
  const plain = [
    "--global=false",
    "--location=project",
    "--dry-run=false",
    "--no-package-lock",
    "--ignore-scripts",
  ];
  const { status } = spawnSync("npm", ["install", "--prefix", directory, ...plain, "--loglevel=error"], {
    cwd: directory,
    stdio: ["ignore", "ignore", "inherit"],
  });
  rmSync(status === 0 ? path.join(directory, "package.json") : directory, { recursive: true });
  return status === 0
    ? directory
    : giveUp(`npm could not fetch ${Object.keys(manifest.dependencies).join(", ")}`);
}

const nodeIn = (directory) => path.join(directory, "node_modules", nodePackage, "bin/node");

/**
 * To install from git, npm runs a second npm in its temporary clone. That inherits --global, and replaces the package's
 * directory, with the dependencies that are there already, by a link to the clone. This puts them back, before the
 * first npm unpacks the package there. Returns the directory, if that was necessary.
 */
function repairGlobalPlace({ name, dependencies, optionalDependencies }) {
  const place = path.join(process.env.npm_config_global_prefix ?? "/", "lib/node_modules", name);
  if (!existsSync(place) || realpathSync(place) !== root) {
    return undefined;
  }
  const fresh = fetchPackages(path.join(place, "..", `.${name}-new-`), {
    dependencies,
    optionalDependencies,
  });
  chmodSync(fresh, statSync(path.dirname(place)).mode);
  unlinkSync(place);
  renameSync(fresh, place);
  return place;
}

function clean() {
  showSources(root);
  rmSync(path.join(root, "dist"), { recursive: true, force: true });
  const proto = path.join(root, "proto");
  rmSync(path.join(proto, "quorate.proto"), { force: true });
  if (existsSync(proto) && readdirSync(proto).length === 0) {
    rmSync(proto, { recursive: true });
  }
}

async function prepareFiles() {
  const { addProtoFile, makeDist } = await import("./lib/dist.js");
  addProtoFile(root);
  makeDist(root);
  if (!isClone) {
    return;
  }
  if (existsSync(path.join(root, "node_modules/typescript"))) {
    (await import("./lib/npm/declarations.ts")).addDeclarations(root);
  } else {
    process.stderr.write(
      'quorate: this package gets no type declarations, because "npm ci" has not been run\n',
    );
  }
  hideSources(root);
}

async function main(option) {
  if (option === "--help") {
    return process.stdout.write(help);
  }
  const manifest = JSON.parse(readFileSync(path.join(root, "package.json"), "utf8"));
  // npm runs "prepare" after every install in a clone, and no other script when it installs from git.
  if (option === "--from-git") {
    const isSecondNpm = process.env._PACOTE_NO_PREPARE_ !== undefined;
    if (isSecondNpm || !path.basename(root).startsWith("git-clone")) {
      return;
    }
    const place = repairGlobalPlace(manifest);
    if (place !== undefined && existsSync(nodeIn(place))) {
      return runAgainWith(nodeIn(place));
    }
  }
  if (isClone) {
    clean();
  }
  if (option === "--clean") {
    return;
  }
  if (option === "--this-node" || Number.parseInt(process.versions.node, 10) >= 26) {
    process.removeAllListeners("warning"); // Node calls the stripping of types experimental
    return prepareFiles();
  }
  const node = pinnedNode();
  // One in a directory above a clone is somebody else's.
  if (node !== undefined && (!isClone || node.startsWith(`${root}/`))) {
    return runAgainWith(node);
  }
  const dependencies = { [nodePackage]: manifest.devDependencies.node };
  const fetched = fetchPackages(path.join(tmpdir(), "quorate-node-"), { dependencies });
  runAgainWith(nodeIn(fetched));
  rmSync(fetched, { recursive: true });
}

await main(process.argv[2]);
