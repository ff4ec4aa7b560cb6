/** What `npm start` does before there is TypeScript: in a clone of its own, with next to nothing in it. */
import { execFileSync, spawnSync } from "node:child_process";
import {
  chmodSync,
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { test } from "tap";
import { repoRoot } from "../lib/repo.ts";

test("a package that is newer than node_modules is found", async (t) => {
  const clone = mkdtempSync(path.join(tmpdir(), "quorate-clone-"));
  t.teardown(() => rmSync(clone, { recursive: true, force: true }));
  const at = (...names: string[]): string => path.join(clone, ...names);
  const write = (name: string, content: unknown): void => {
    mkdirSync(path.dirname(at(name)), { recursive: true });
    writeFileSync(at(name), JSON.stringify(content));
  };
  const node = { version: process.version.slice(1) };
  write("scripts/system-packages.json", { system: [] });
  write("node_modules/.package-lock.json", { packages: { "node_modules/node": node } });
  write("common/package.json", { name: "@quorate/common" });
  write("package-lock.json", {
    packages: {
      "node_modules/node": node,
      "node_modules/@quorate/common": { resolved: "common", link: true },
    },
  });
  mkdirSync(at("node_modules/node/bin"), { recursive: true });
  symlinkSync(process.execPath, at("node_modules/node/bin/node"));
  write("package.json", { type: "module" });
  mkdirSync(at("scripts/lib"));
  for (const file of ["scripts/bootstrap.js", "scripts/lib/installation.js", "scripts/lib/system.js"]) {
    copyFileSync(path.join(repoRoot, file), at(file));
  }
  execFileSync(process.execPath, [at("scripts/bootstrap.js"), "prepare"]);
  t.match(readFileSync(at("node_modules/@quorate/common/package.json"), "utf8"), /@quorate\/common/);
  rmSync(at("node_modules/@quorate/common"));
  execFileSync(process.execPath, [at("scripts/bootstrap.js"), "prepare"]);
  t.match(readFileSync(at("node_modules/@quorate/common/package.json"), "utf8"), /@quorate\/common/, "again");
});

test("missing system packages: root installs them quietly, and others are told the command", async (t) => {
  const fake = (script: string) => `#!/bin/sh\n${script}\n`;
  const directory = t.testdir({
    "dpkg-query": fake('for name; do case $name in bison|flex) ;; *) echo "$name installed" ;; esac; done'),
    "apt-get": fake('echo "chatter about $*"; exit "$APT_ENDS"'),
    getent: fake("true"),
  });
  for (const name of ["dpkg-query", "apt-get", "getent"]) {
    chmodSync(path.join(directory, name), 0o755);
  }
  const as = (uid: number, aptEnds: number) =>
    spawnSync(
      process.execPath,
      [
        `--import=data:text/javascript,process.getuid=()=>${uid}`,
        `${repoRoot}/scripts/bootstrap.js`,
        "system",
      ],
      {
        env: { PATH: `${directory}:/usr/bin`, QUORATE_CACHE_DIR: directory, APT_ENDS: String(aptEnds) },
        encoding: "utf8",
      },
    );
  t.match(as(0, 0), { status: 0, stdout: /^$/, stderr: /^\[ +\d+ s\] installing 2 system packages\n$/ });
  t.match(as(0, 100), {
    status: 1,
    stderr: /could not be installed.*setup\.log.*chatter about install.* bison flex/s,
  });
  t.match(as(1000, 0), {
    status: 1,
    stderr: /\n {2}sudo sh -c 'apt-get update && apt-get install .* bison flex'\n$/,
  });
});
