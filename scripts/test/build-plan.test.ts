import { spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdirSync, realpathSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import path from "node:path";
import { describeArchive, parseTargets, sourcesList } from "@quorate/config/programs/apt.ts";
import { pruneBuilds } from "@quorate/config/programs/postgres/build.ts";
import {
  configureOptions,
  extensionInputs,
  extensionKey,
  planBuild,
  readChanges,
} from "@quorate/config/programs/postgres/plan.ts";
import { newestRelease } from "@quorate/config/programs/postgres/release.ts";
import { matchingVersions } from "@quorate/config/programs/postgres/source.ts";
import { test } from "tap";

test("the key changes with each patch, its name and the variant, and with nothing else", async (t) => {
  const root = t.testdir({ extension: { patches: { "18": { "0001-a.patch": "x", "README.md": "y" } } } });
  const key = () => planBuild(readChanges(root, 18), newestRelease, "release").key;
  const first = key();
  t.equal(key(), first);
  t.match(first, /^18\.6-release-[0-9a-f]{12}$/);
  writeFileSync(path.join(root, "extension/patches/18/README.md"), "z");
  t.equal(key(), first);
  writeFileSync(path.join(root, "extension/patches/18/0001-a.patch"), "X");
  const second = key();
  t.not(second, first);
  writeFileSync(path.join(root, "extension/patches/18/0002-b.patch"), "");
  t.not(key(), second);
  t.not(planBuild(readChanges(root, 18), newestRelease, "assert").key, key());
});

test("new files of the core belong to the key, and to a directory of the source tree", async (t) => {
  const root = t.testdir({
    extension: { patches: { "18": { "0001-a.patch": "x" } }, core: { "README.md": "" } },
  });
  const key = () => planBuild(readChanges(root, 18), newestRelease, "release").key;
  const first = key();
  writeFileSync(path.join(root, "extension/core/quorum.h"), "x");
  t.not(key(), first);
  t.same(
    readChanges(root, 18).core.map(({ name, directory }) => [name, directory]),
    [["quorum.h", "src/include/replication"]],
  );
  t.same(readChanges(root, 17), { core: [], patches: [] });
  writeFileSync(path.join(root, "extension/core/other.c"), "");
  t.throws(() => readChanges(root, 18), /extension\/core\/other\.c: .* doesn't say where it belongs/);
});

test("patches come in order of their numbers", async (t) => {
  const root = t.testdir({ extension: { patches: { "18": { "0010-c.patch": "", "0002-b.patch": "" } } } });
  t.same(
    readChanges(root, 18).patches.map(({ name }) => name),
    ["0002-b.patch", "0010-c.patch"],
  );
});

test("the extension's key follows its sources, not what a build leaves among them", async (t) => {
  const root = t.testdir({
    extension: { src: { "a.c": "x" }, patches: { "18": { "0001.patch": "" } } },
    sql: {},
  });
  t.same(extensionInputs(root), [], "no Makefile: no extension");
  writeFileSync(path.join(root, "extension/Makefile"), "all:\n");
  const key = () => extensionKey(root, extensionInputs(root));
  t.same(extensionInputs(root), ["extension/Makefile", "extension/src/a.c"]);
  const first = key();
  writeFileSync(path.join(root, "extension/src/a.o"), "");
  mkdirSync(path.join(root, "extension/test"));
  writeFileSync(path.join(root, "extension/test/unit.c"), "");
  t.equal(key(), first);
  writeFileSync(path.join(root, "sql/quorate--1.0.sql"), "");
  t.not(key(), first);
  rmSync(path.join(root, "sql/quorate--1.0.sql"));
  t.equal(key(), first);
});

test("options follow what is installed", async (t) => {
  const all = configureOptions("release", () => true);
  t.ok(all.includes("--with-ssl=openssl") && all.includes("--with-lz4") && all.includes("--with-zstd"));
  t.ok(all.includes("--with-ldap") && all.includes("--with-gssapi") && all.includes("--with-pam"));
  t.notOk(all.some((option) => option.startsWith("--without")));
  const none = configureOptions("assert", () => false);
  t.ok(none.includes("--without-icu") && none.includes("--enable-cassert"));
  t.notOk(none.some((option) => option.startsWith("--with-")));
});

test("other suites come from the archive that the system uses, with its key", async (t) => {
  const output = [
    "http://mirror.example/debian-security/|bookworm-security|$(SIGNED_BY)|Debian|main",
    "https://other.example/apt|stable|/etc/other.gpg|Other|main",
    "http://mirror.example/debian/|bookworm-updates|/k.gpg|Debian|main",
    "http://mirror.example/debian/|bookworm|$(SIGNED_BY)|Debian|main",
    "http://mirror.example/debian/|bookworm|/k.gpg|Debian|contrib",
  ].join("\n");
  const targets = parseTargets(output);
  t.equal(targets.length, 1);
  const [target] = targets;
  if (target === undefined) {
    return;
  }
  t.equal(
    sourcesList({ ...target, signedBy: "/k.gpg" }, "deb-src", ["trixie", "sid"]),
    "deb-src [signed-by=/k.gpg] http://mirror.example/debian/ trixie main\n" +
      "deb-src [signed-by=/k.gpg] http://mirror.example/debian/ sid main\n",
  );
  t.equal(
    describeArchive(target, ["sid"], "W: slow\nE: Release file is expired\n"),
    "http://mirror.example/debian/ (sid); apt: Release file is expired",
  );
});

test("only the pinned upstream version of a source package will do", async (t) => {
  const showsrc =
    "Package: postgresql-18\nVersion: 18.6-3\n\nVersion: 1:18.6-1~bpo\nVersion: 18.60-1\nVersion: 18.7-1\n";
  t.same(matchingVersions(showsrc, newestRelease), ["18.6-3", "1:18.6-1~bpo"]);
});

test("pruning keeps the build of a server that runs from a view with bundles", async (t) => {
  const builds = { kept: {}, viewed: { bin: { initdb: "" } }, unused: {} };
  const root = realpathSync(t.testdir({ builds, view: { bin: {} } }));
  const at = (name: string): string => path.join(root, name);
  symlinkSync(at("builds/viewed/bin/initdb"), at("view/bin/initdb"));
  copyFileSync("/bin/sh", at("view/bin/postgres"));
  // The shell runs until its input ends.
  const server = spawn(at("view/bin/postgres"), { argv0: "sh" });
  await once(server, "spawn");
  const removed = await pruneBuilds(at("builds/kept"), at("locks")).finally(() => server.stdin.end());
  t.same(removed, [at("builds/unused")]);
});
