/** A restored copy or a branch has the bundles of extensions in its database. Its first node gets them as files. */
import { rm } from "node:fs/promises";
import path from "node:path";
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { messageOf } from "@quorate/common";
import { bundlesIn, forMajor } from "@quorate/config/bundles/list.ts";
import { takeFromRows } from "@quorate/config/bundles/rows.ts";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import { linkView, makeView } from "@quorate/config/bundles/view.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { warn } from "../report.ts";
import { majorOfPrograms } from "../upgrades/installation.ts";

/** Then the node's first start already has them. A missing bundle must not cost the restore of the data. */
export async function takeBundles(
  client: ReplayClient,
  into: SidecarConfig,
  settings: Settings,
): Promise<void> {
  const store = new BundleStore(into.dir);
  for (const { name, sha256 } of bundlesIn(settings)) {
    const problem = await takeFromRows(client.query, store, sha256).then(
      (isThere) => (isThere ? undefined : "the database didn't have them yet"),
      messageOf,
    );
    if (problem !== undefined) {
      warn(
        `WARNING: the copy lacks the files of the extension ${name}: ${problem}. When it runs, give it the extension's source with "quorate extension update".`,
      );
    }
  }
}

export type CheckedView = AsyncDisposable & { readonly directory: string; readonly binDir: string };

/**
 * The check of a copy compares values of the extensions' types, so its server needs their libraries. Those can be read
 * only from the running server, which therefore starts from an empty view.
 */
export async function makeCheckedView({ dir, postgres }: SidecarConfig): Promise<CheckedView> {
  const directory = path.join(dir, "data.new.postgres");
  const binDir = await makeView(directory, postgres.binDir, []);
  return { directory, binDir, [Symbol.asyncDispose]: () => rm(directory, { recursive: true, force: true }) };
}

export async function linkCheckedView(
  view: CheckedView,
  into: SidecarConfig,
  settings: Settings,
): Promise<void> {
  const { binDir } = into.postgres;
  const store = new BundleStore(into.dir);
  const bundles = forMajor(bundlesIn(settings), await majorOfPrograms(binDir));
  const trees: string[] = [];
  for (const { sha256 } of bundles.filter((each) => store.has(each.sha256))) {
    await store.unpacked(sha256);
    trees.push(store.treeOf(sha256));
  }
  linkView(view.directory, binDir, trees);
}
