import { execFileSync } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { test } from "tap";
import { asOwnerOf, canRead, writeAsOwnerOf } from "../src/as-user.ts";
import { handOver, letRead } from "../src/hand-over.ts";
import { findOsUser, type OsUser } from "../src/os-user.ts";
import { readableProgram } from "../src/program-copy.ts";

const forRoot = { skip: process.getuid?.() !== 0 && "needs root" };
const user = findOsUser("postgres") as OsUser;

/** A directory that everybody can enter, with these files of root's. */
function tree(t: { teardown: (work: () => void) => void }, files: Record<string, string>) {
  const top = fs.mkdtempSync(path.join(tmpdir(), "hand-over-"));
  t.teardown(() => fs.rmSync(top, { recursive: true }));
  fs.chmodSync(top, 0o755);
  const at = (name: string) => path.join(top, name);
  for (const [name, text] of Object.entries(files)) {
    fs.mkdirSync(path.dirname(at(name)), { recursive: true, mode: 0o700 });
    fs.writeFileSync(at(name), text, { mode: 0o600 });
  }
  return at;
}

const ownerOf = (file: string) => fs.statSync(file).uid;

test(
  "the user gets what root has put into the directory, but nothing that links lead to",
  forRoot,
  async (t) => {
    const at = tree(t, { "node/state/deep/er/file": "", "etc/shadow": "", "etc/sudoers": "" });
    fs.symlinkSync(at("etc"), at("node/log"));
    fs.symlinkSync(at("etc/shadow"), at("node/state/promise.json"));
    fs.linkSync(at("etc/sudoers"), at("node/sidecar.pid"));
    handOver(at("node"), user);
    t.same(["node", "node/state/deep/er/file"].map(at).map(ownerOf), [user.uid, user.uid]);
    t.same(["etc", "etc/shadow", "etc/sudoers"].map(at).map(ownerOf), [0, 0, 0]);
    fs.writeFileSync(at("node/state/later"), "", { mode: 0o600 });
    handOver(at("node"), user);
    t.equal(ownerOf(at("node/state/later")), user.uid, "also what root adds later");
  },
);

test("a directory that others use, too, isn't given away", forRoot, async (t) => {
  const at = tree(t, { "shared/file": "" });
  fs.chmodSync(at("shared"), 0o1777);
  t.throws(() => handOver(at("shared"), user), { code: "no_rights" });
  t.equal(ownerOf(at("shared/file")), 0);
});

test("root writes in the user's directory with that user's rights", forRoot, async (t) => {
  const at = tree(t, { "node/sidecar.json": "", "etc/passwd": "root" });
  handOver(at("node"), user);
  fs.symlinkSync(at("etc/passwd"), at("node/sidecar.json.new"));
  fs.symlinkSync(at("etc"), at("node/tls"));
  writeAsOwnerOf(at("node"), at("node/sidecar.json"), "{}");
  t.equal(ownerOf(at("node/sidecar.json")), user.uid);
  t.throws(() => writeAsOwnerOf(at("node"), at("node/tls/passwd"), "mine"), { code: "EACCES" });
  t.throws(() => asOwnerOf(at("node"), () => fs.readFileSync(at("node/tls/passwd"))), { code: "EACCES" });
  t.equal(fs.readFileSync(at("etc/passwd"), "utf8"), "root", "and root has its rights again");
});

test("the user may read the secrets that are named, and no others", forRoot, async (t) => {
  const at = tree(t, { "secrets/app": "", "secrets/authority": "", "closed/secrets/app": "" });
  t.same(letRead(["secrets/app", "closed/secrets/app", "missing"].map(at), user), [at("closed/secrets/app")]);
  t.same(
    ["secrets/app", "secrets/authority", "secrets"].map((name) => canRead(user, at(name))),
    [true, false, false],
  );
  t.equal(ownerOf(at("secrets/app")), 0);
});

test(
  "a program that the user can't read runs from a copy, which follows the original",
  forRoot,
  async (t) => {
    const files = {
      "src/main.js": "one",
      "src/old.js": "",
      ".env": "",
      "node_modules/pino/package.json": "",
      "node_modules/.package-lock.json": "",
    };
    const at = tree(
      t,
      Object.fromEntries(Object.entries(files).map(([name, text]) => [`clone/${name}`, text])),
    );
    fs.symlinkSync("../src", at("clone/node_modules/own"));
    process.env["QUORATE_CACHE_DIR"] = at("cache");
    const main = at("clone/src/main.js");
    const read = (file: string) =>
      execFileSync("cat", [readableProgram(user, main)(file)], { ...user, encoding: "utf8" });
    t.equal(read(main), "one");
    fs.writeFileSync(main, "second");
    fs.rmSync(at("clone/src/old.js"));
    t.equal(read(at("clone/node_modules/own/main.js")), "second");
    fs.mkdirSync(at("clone/node_modules/@quorate"));
    fs.symlinkSync("../../src", at("clone/node_modules/@quorate/moved"));
    t.equal(
      read(at("clone/node_modules/@quorate/moved/main.js")),
      "second",
      "also links that npm didn't make",
    );
    const copyOf = readableProgram(user, main);
    t.same([at("clone/src/old.js"), at("clone/.env")].map(copyOf).filter(fs.existsSync), []);
    t.equal(ownerOf(copyOf(main)), 0);
    t.equal(copyOf("--config"), "--config");
  },
);
