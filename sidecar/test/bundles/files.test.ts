import { createHash } from "node:crypto";
import * as fs from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { bundlesIn, bundlesSetting, withBundles } from "@quorate/config/bundles/list.ts";
import { BundleStore, checksumOf, readPiece } from "@quorate/config/bundles/store.ts";
import { linkView, makeView, viewedPrograms } from "@quorate/config/bundles/view.ts";
import t from "tap";

t.test("the list survives its setting, and leaves no trace when it is empty", async (test) => {
  const list = [17, 18].map((major) => ({ name: "pg_cron", major, sha256: "a".repeat(64) }));
  const settings = withBundles({ work_mem: "8MB" }, list);
  test.same(bundlesIn(settings), list);
  test.same(withBundles(settings, []), { work_mem: "8MB" });
  test.same(
    bundlesIn({ [bundlesSetting]: "x:18:../../data x:18:'; y" }),
    [],
    "a checksum is never a path or SQL",
  );
});

t.test("the store keeps only bytes that match their checksum", async (test) => {
  const store = new BundleStore(test.testdir());
  const bytes = Buffer.alloc(2.5 * 2 ** 20, "abc");
  const sha256 = createHash("sha256").update(bytes).digest("hex");
  const reader = (from: Buffer) => async (start: number) => ({
    data: from.subarray(start, start + 2 ** 20),
    totalBytes: bytes.length,
  });
  await test.rejects(store.receive(sha256, reader(Buffer.alloc(bytes.length))), /another checksum/);
  await test.rejects(store.receive(sha256, reader(bytes.subarray(0, 2 ** 20))), /cut short/);
  test.notOk(store.has(sha256));
  await store.receive(sha256, reader(bytes));
  test.ok(fs.readFileSync(store.fileOf(sha256)).equals(bytes));
  fs.appendFileSync(store.fileOf(sha256), "x");
  await test.rejects(store.read(sha256, 0), /was damaged/);
  test.notOk(store.has(sha256), "so it is fetched again");
});

t.test("an archive writes nothing outside its directory", async (test) => {
  const dir = test.testdir({ tree: { "manifest.json": "{}", lib: { "a.so": "" }, share: {} }, outside: {} });
  const outside = path.join(dir, "outside");
  fs.symlinkSync(outside, path.join(dir, "tree/share/link"));
  const store = new BundleStore(path.join(dir, "node"));
  for (const more of [
    ["--transform=s,^lib/,lib/../../../../outside/,"],
    [`--transform=s,^lib/,${outside}/,`],
    ["--transform=s,^lib/,share/link/,", "share/link"],
  ]) {
    const file = path.join(dir, "bundle.tar.gz");
    await run("tar", ["-czPf", file, ...more, "manifest.json", "lib/a.so"], { cwd: path.join(dir, "tree") });
    const sha256 = await checksumOf(file);
    await store.receive(sha256, (start) => readPiece(file, start));
    await test.rejects(store.unpacked(sha256), /may hold only regular files/, more.join(" "));
  }
  test.same(fs.readdirSync(outside), []);
});

t.test("a view follows its bundles and its installation, and never writes into either", async (test) => {
  const programs = { postgres: "old", pg_ctl: "", pg_config: "", initdb: "" };
  const dir = test.testdir({
    installed: {
      bin: programs,
      lib: { "own.so": "own" },
      share: { extension: {}, tsearch_data: { a: "a" } },
    },
    bundle: { lib: { "new.so": "new" }, share: { tsearch_data: { b: "b" } } },
  });
  const [view = "", binDir = "", bundle = ""] = ["view", "installed/bin", "bundle"].map((name) =>
    path.join(dir, name),
  );
  const read = (name: string): string => fs.readFileSync(path.join(view, name), "utf8");
  const installed = () => fs.readdirSync(path.join(dir, "installed"), { recursive: true }).sort();
  const before = installed();
  const bin = await makeView(view, binDir, []);
  test.notOk(fs.lstatSync(path.join(bin, "postgres")).isSymbolicLink());
  linkView(view, binDir, [bundle]);
  const names = ["lib/own.so", "lib/new.so", "share/tsearch_data/a", "share/tsearch_data/b", "bin/postgres"];
  test.same(names.map(read), ["own", "new", "a", "b", "old"]);
  linkView(view, binDir, []);
  test.same(fs.readdirSync(path.join(view, "lib")), ["own.so"]);
  test.same(installed(), before);

  test.equal(await viewedPrograms(view, binDir), bin);
  fs.writeFileSync(path.join(binDir, "postgres"), "replaced");
  test.equal(await viewedPrograms(view, binDir), binDir, "a package has replaced the server");
  await makeView(view, binDir, []);
  test.equal(read("bin/postgres"), "replaced");
});
