/**
 * quorate node install-over: a clone's programs lead to this installation from now on. A running node restarts from the path
 * that it was started from, so only then can `quorate cluster upgrade` take it from a clone to an npm package.
 */
import { existsSync, realpathSync } from "node:fs";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { readJsonFile, runningRelease, writeDurable } from "@quorate/common";
import { bad } from "../../error-codes.ts";
import { say } from "../../report.ts";
import { sidecarMain } from "../local/programs.ts";

const launcher = "cli/bin/quorate.js";
const sidecar = "sidecar/src/main.ts";
const note =
  '// Written by "quorate node install-over". "git checkout ." brings the clone\'s own program back.';

/** `node` and `main` start this installation's sidecar. It keeps the process, which its supervisor waits for. */
function sidecarForwarder(node: string, main: string): string {
  return `${note}
const command = ${JSON.stringify([node, main])};
process.removeAllListeners("warning");
process.execve(command[0], [...command, ...process.argv.slice(2)]);
`;
}

export async function installOver(directory: string) {
  const at = (file: string): string => path.resolve(directory, file);
  if (!["package.json", launcher, sidecar].every((file) => existsSync(at(file)))) {
    throw bad(`${directory} is not a clone of Quorate: name the one that the node was started from`);
  }
  const clone = realpathSync(directory);
  // An npm package has these sources in dist/, and its launcher above that.
  const sources = path.resolve(import.meta.dirname, "../../../../..");
  const own = existsSync(path.join(sources, launcher)) ? sources : path.dirname(sources);
  if (`${own}/`.startsWith(`${clone}/`)) {
    throw bad(`this command is itself part of ${clone}: run that of the new installation`);
  }
  const manifest = readJsonFile<object>(at("package.json"));
  const start = `#!/usr/bin/env node\n${note}\nawait import(${JSON.stringify(pathToFileURL(path.join(own, launcher)))});\n`;
  await writeDurable(at(sidecar), sidecarForwarder(process.execPath, sidecarMain), { mode: 0o644 });
  await writeDurable(at(launcher), start, { mode: 0o755 });
  // Last: a running sidecar takes this number as the sign that the release is installed.
  const text = JSON.stringify({ ...manifest, version: runningRelease }, undefined, 2);
  await writeDurable(at("package.json"), `${text}\n`, { mode: 0o644 });
  say(`${clone} now starts Quorate ${runningRelease} of ${own}. Nothing has been restarted.`);
  say('When all machines have it, run "quorate cluster upgrade".');
  return { clone, installation: own, release: runningRelease };
}
