/** What a restored cluster or a branch pauses, and what it tells the operator. */
import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { manifestFile } from "@quorate/config/bundle.ts";
import { withBundles } from "@quorate/config/bundles/list.ts";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { pausedSetting, withoutPaused } from "@quorate/config/paused-libraries.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import t, { type Test } from "tap";
import { leaveOriginal } from "../src/backups/restore-node.ts";
import { reportingTo } from "../src/report.ts";

const worker = "\0RegisterBackgroundWorker\0";

/** `bundles`: the text of each one's library, or null if the copy lacks its files. */
async function restore(test: Test, bundles: Record<string, string | null>, recorded: Settings = {}) {
  const lib = {
    "by_hand.so": "\0RegisterDynamicBackgroundWorker\0",
    "pg_prewarm.so": worker,
    "quiet.so": "",
  };
  const dir = test.testdir({ bin: {}, lib });
  const store = new BundleStore(dir);
  const listed = Object.entries(bundles).map(([name, code], at) => {
    const sha256 = String(at).repeat(64);
    if (code !== null) {
      const tree = store.treeOf(sha256);
      mkdirSync(path.join(tree, "lib"), { recursive: true });
      writeFileSync(path.join(tree, `lib/${name}.so`), code);
      const manifest = {
        ...{ format: 1, name, version: "1", major: 18, builtFor: null, architecture: null, glibc: null },
        ...{ systemLibraries: [], systemPackages: [], extensions: [], programs: [], warnings: [] },
        ...{ modules: [name], preload: [name], settings: {}, origin: { kind: "source" } },
      };
      writeFileSync(path.join(tree, manifestFile), JSON.stringify(manifest));
    }
    return { name, major: 18, sha256 };
  });
  const original = withBundles(recorded, listed);
  const query = async (sql: string) =>
    sql.startsWith("select record") ? [{ record: { ...emptyRecord, settings: original } }] : [];
  const into = { dir, postgres: { binDir: path.join(dir, "bin"), settings: {} } } as unknown as SidecarConfig;
  const told: string[] = [];
  const settings = await reportingTo(
    { event: (event) => void ("text" in event && told.push(event.text)) },
    () => leaveOriginal({ query } as unknown as ReplayClient, into),
  );
  const changed = Object.fromEntries(
    Object.entries(settings).filter(([name, value]) => original[name] !== value),
  );
  return { changed, told: told.filter((text) => !text.includes("lacks the files")) };
}

t.test("every library with a worker is paused, and one command resumes them", async (test) => {
  const bundles = { pg_cron: worker, pg_partman_bgw: worker, unknown: worker, pgaudit: "" };
  const recorded = { shared_preload_libraries: 'quiet, "$libdir/by_hand", pg_prewarm' };
  const { changed, told } = await restore(test, bundles, recorded);
  test.same(changed, { "cron.launch_active_jobs": "off", [pausedSetting]: "by_hand,pg_partman_bgw,unknown" });
  test.match(told, [
    /pg_cron starts no jobs, pg_partman_bgw is not loaded.* "quorate cluster set --unset cron.launch_active_jobs --unset quorate_extensions.paused"/,
  ]);
  const preloads = `${recorded.shared_preload_libraries},${Object.keys(bundles)}`;
  test.equal(
    withoutPaused({ ...changed, shared_preload_libraries: preloads })["shared_preload_libraries"],
    "quiet,pg_prewarm,pg_cron,pgaudit",
  );
});

t.test("the command gives back the operator's own value", async (test) => {
  const { changed, told } = await restore(
    test,
    { timescaledb: worker },
    { "timescaledb.max_background_workers": 8 },
  );
  test.same(changed, { "timescaledb.max_background_workers": "0" });
  test.match(told, [/--value '?timescaledb.max_background_workers=8/]);
});

t.test("a bundle whose files come later is paused, too", async (test) => {
  test.same((await restore(test, { pg_partman: null })).changed, { [pausedSetting]: "pg_partman_bgw" });
});

t.test("without workers nothing is paused", async (test) => {
  test.same(await restore(test, { pgaudit: "" }), { changed: {}, told: [] });
});
