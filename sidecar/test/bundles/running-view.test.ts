import * as fs from "node:fs";
import path from "node:path";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import t, { type Test } from "tap";
import { RunningView } from "../../src/bundles/running-view.ts";
import type { Prepared } from "../../src/bundles/supply.ts";

const sha256 = "a".repeat(64);
const bundle = { name: "tiny", version: "1", sha256, modules: ["tiny"], preload: [], settings: {} };
const prepared = { ready: [bundle], problems: new Map(), failed: [] } as unknown as Prepared;

function node(test: Test) {
  const bin = { postgres: "old", pg_ctl: "", pg_config: "" };
  const dir = path.join(
    test.testdir({ installed: { bin, lib: { "own.so": "" }, share: { extension: {} } } }),
    "installed",
  );
  const store = new BundleStore(path.join(dir, "../node"));
  fs.mkdirSync(path.join(store.treeOf(sha256), "lib"), { recursive: true });
  fs.writeFileSync(path.join(store.treeOf(sha256), "lib/tiny.so"), "");
  const binDir = path.join(dir, "bin");
  const postgres = { binDir, settings: { shared_preload_libraries: "own,tiny" } };
  const config = { postgres, app: { user: "app", database: "app" } } as unknown as SidecarConfig;
  const install = (name: string): void => fs.writeFileSync(path.join(dir, name), "a new file");
  return { store, binDir, config, install, view: new RunningView(store) };
}

t.test("Postgres starts if the view can't be made, and restarts only when it can be", async (test) => {
  const { store, binDir, config, install, view } = node(test);
  // The copy of this program fails, as it does on a full disk.
  fs.rmSync(path.join(binDir, "pg_ctl"));
  test.match((await view.make(config, prepared)).problems.get("tiny"), /tiny can't be installed .*pg_ctl/);
  test.same(view.apply(config, ["tiny"]).postgres, { binDir, settings: { shared_preload_libraries: "own" } });
  const restartsFor = async () =>
    (await view.follow(["tiny"], (await view.retry(binDir, prepared)).ready)).afterRestart;
  test.same(await restartsFor(), []);
  install("bin/pg_ctl");
  test.same(await restartsFor(), ["tiny"]);
  test.equal((await view.make(config, prepared)).problems.size, 0);
  test.same(view.apply(config, ["tiny"]).postgres, { ...config.postgres, binDir: `${store.view}/bin` });
});

t.test("a file that is copied into the installation reaches the running Postgres", async (test) => {
  const { store, config, install, view } = node(test);
  await view.make(config, prepared);
  const libraries = () =>
    view.follow(["tiny"], [bundle]).then(() => fs.readdirSync(`${store.view}/lib`).sort());
  install("lib/hll.so");
  test.same(await libraries(), ["hll.so", "own.so", "tiny.so"]);
  install("bin/postgres");
  install("lib/later.so");
  test.same(await libraries(), ["hll.so", "own.so", "tiny.so"], "but not one that comes with another server");
});

t.test(
  "a trial that fails with a newly installed server says nothing about the running one",
  async (test) => {
    const { binDir, config, install, view } = node(test);
    await view.make(config, prepared);
    const failed = { ...prepared, ready: [], failed: [sha256] };
    test.same(view.lostByRestart(binDir, failed), []);
    install("bin/postgres");
    test.same(view.lostByRestart(binDir, failed), ["tiny"]);
    test.same(view.lostByRestart(binDir, { ...failed, failed: [] }), []);
  },
);
