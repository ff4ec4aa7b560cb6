/** What `npm start` does before there is TypeScript: in a clone of its own, with next to nothing in it. */
import { execFileSync, spawnSync } from "node:child_process";
import {
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { type Test, test } from "tap";
import { repoRoot } from "../lib/repo.ts";

function makeClone(t: Test) {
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
  write("lib/common/package.json", { name: "@quorate/common" });
  write("package-lock.json", {
    packages: {
      "node_modules/node": node,
      "node_modules/@quorate/common": { resolved: "lib/common", link: true },
    },
  });
  mkdirSync(at("node_modules/node/bin"), { recursive: true });
  symlinkSync(process.execPath, at("node_modules/node/bin/node"));
  write("package.json", { type: "module" });
  mkdirSync(at("scripts/lib"));
  for (const file of ["scripts/bootstrap.js", "scripts/lib/installation.js", "scripts/lib/system.js"]) {
    copyFileSync(path.join(repoRoot, file), at(file));
  }
  const prepare = () => execFileSync(process.execPath, [at("scripts/bootstrap.js"), "prepare"]);
  return { at, write, prepare };
}

test("a package that is newer than node_modules is found", async (t) => {
  const { at, prepare } = makeClone(t);
  prepare();
  t.match(readFileSync(at("node_modules/@quorate/common/package.json"), "utf8"), /@quorate\/common/);
  rmSync(at("node_modules/@quorate/common"));
  prepare();
  t.match(readFileSync(at("node_modules/@quorate/common/package.json"), "utf8"), /@quorate\/common/, "again");
});

test("an optional dependency that a newer commit adds is installed, unless it is for another platform", async (t) => {
  const { at, write } = makeClone(t);
  mkdirSync(at("bin"));
  writeFileSync(at("bin/npm"), `#!/bin/sh\ntouch '${at("installed")}'\n`, { mode: 0o755 });
  const installsFor = (entry: object): boolean => {
    write("package-lock.json", {
      packages: {
        "": { optionalDependencies: { added: "1.0.0" } },
        "node_modules/node": { version: process.version.slice(1) },
        "node_modules/added": { version: "1.0.0", optional: true, ...entry },
      },
    });
    execFileSync(process.execPath, [at("scripts/bootstrap.js"), "prepare"], {
      env: { ...process.env, PATH: `${at("bin")}:${process.env["PATH"]}`, QUORATE_CACHE_DIR: at("cache") },
      stdio: "ignore",
    });
    return existsSync(at("installed"));
  };
  t.notOk(installsFor({ cpu: ["arm64"] }));
  t.ok(installsFor({}));
});

test("a clone whose packages have moved gets new links", async (t) => {
  const { at, write, prepare } = makeClone(t);
  const link = at("node_modules/@quorate/common");
  const makeLinkStale = (): void => {
    rmSync(link, { force: true });
    mkdirSync(path.dirname(link), { recursive: true });
    symlinkSync("../../common", link);
  };
  // Files that git doesn't know keep the old directory in existence.
  write("common/left-over.json", {});
  makeLinkStale();
  prepare();
  t.ok(existsSync(path.join(link, "package.json")));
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
  const as = (uid: number, aptEnds: number, more: NodeJS.ProcessEnv = {}) =>
    spawnSync(
      process.execPath,
      [
        `--import=data:text/javascript,process.getuid=()=>${uid}`,
        `${repoRoot}/scripts/bootstrap.js`,
        "system",
      ],
      {
        env: {
          PATH: `${directory}:/usr/bin`,
          QUORATE_CACHE_DIR: directory,
          APT_ENDS: String(aptEnds),
          ...more,
        },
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
  const withArchive = { QUORATE_RELEASE_ARCHIVE: "quorate.tar.gz" };
  t.match(as(1000, 0, withArchive), { status: 0, stderr: /^$/ }, "a release archive needs none of them");
});
