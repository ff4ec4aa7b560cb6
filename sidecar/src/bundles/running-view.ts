/** The view from which the node's Postgres runs, and the note from which a sidecar that adopts that Postgres knows it. */
import { existsSync, readFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { writeDurable } from "@quorate/common";
import { bundleManifestSchema } from "@quorate/config/internal/bundle.ts";
import type { BundleStore } from "@quorate/config/internal/bundle-store.ts";
import { linkView, makeView } from "@quorate/config/internal/bundle-view.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { z } from "zod";
import { libraryNames } from "../checks/machine-probes.ts";
import { settingsWith } from "./contents.ts";
import { type LinkPlan, planLinks } from "./link-plan.ts";
import type { Prepared } from "./supply.ts";
import { hasLibrary } from "./trial.ts";

const linkedSchema = bundleManifestSchema
  .pick({ name: true, version: true, modules: true, preload: true, settings: true })
  .extend({ sha256: z.string() });
export type LinkedBundle = z.infer<typeof linkedSchema>;

const noteSchema = z.object({
  /** The installation that the view links to. */
  binDir: z.string(),
  linked: z.array(linkedSchema),
  seen: z.array(linkedSchema.pick({ sha256: true, modules: true })),
  /** The operator's preloaded libraries that Postgres has started without, because they are in a missing bundle. */
  leftOut: z.array(z.string()),
});
type Note = z.infer<typeof noteSchema>;

export class RunningView {
  readonly #store: BundleStore;
  readonly #file: string;
  /** Undefined: Postgres runs from the installation itself. If the file is lost, a restart makes everything again. */
  #note: Note | undefined;

  constructor(store: BundleStore) {
    this.#store = store;
    this.#file = join(store.directory, "postgres.json");
    try {
      this.#note = noteSchema.parse(JSON.parse(readFileSync(this.#file, "utf8")));
    } catch {
      this.#note = undefined;
    }
  }

  get exists(): boolean {
    return this.#note !== undefined;
  }

  get linked(): readonly LinkedBundle[] {
    return this.#note?.linked ?? [];
  }

  /** The libraries that a restart would now preload. */
  get regained(): string[] {
    return this.#note?.leftOut.filter((name) => hasLibrary(this.#store.view, name)) ?? [];
  }

  /**
   * Adds the programs and the settings of the bundles in the view. The preloads are those of the next start, so they
   * lack those of a bundle that is no longer `wanted`.
   */
  apply(config: SidecarConfig, wanted: readonly string[]): SidecarConfig {
    if (this.#note === undefined) {
      return config;
    }
    const { binDir, linked, leftOut } = this.#note;
    const { postgres, app } = config;
    const bin = join(this.#store.view, "bin");
    const needs = linked.map((each) => (wanted.includes(each.name) ? each : { ...each, preload: [] }));
    const settings = settingsWith(postgres.settings, needs, app.database, leftOut);
    // After an upgrade the view belongs to the former programs, until the next start makes it again.
    const isUsable = binDir === postgres.binDir && existsSync(join(bin, "postgres"));
    return { ...config, postgres: { ...postgres, settings, ...(isUsable && { binDir: bin }) } };
  }

  /** Call this only while no Postgres runs. */
  async remove(): Promise<void> {
    await rm(this.#file, { force: true });
    this.#note = undefined;
    await rm(this.#store.view, { recursive: true, force: true });
  }

  /** Call this only while no Postgres runs. */
  async make(
    { postgres: { binDir, settings } }: SidecarConfig,
    { ready, problems }: Prepared,
  ): Promise<void> {
    const { view } = this.#store;
    await makeView(view, binDir, this.#treesOf(ready));
    // Postgres must start, because its database may be the only place that has the missing bundle.
    const preloads = problems.size === 0 ? [] : libraryNames(settings["shared_preload_libraries"]);
    const leftOut = preloads.filter((name) => !hasLibrary(view, name));
    await this.#write({ binDir, linked: [...ready], seen: [...ready], leftOut });
  }

  /** Makes the changes that the running Postgres can take, and restores links that somebody has removed. */
  async follow(wanted: readonly string[], ready: readonly LinkedBundle[]): Promise<LinkPlan<LinkedBundle>> {
    const note = this.#note;
    const plan = planLinks(wanted, ready, note);
    if (note === undefined) {
      return plan;
    }
    const checksums = (bundles: readonly Pick<LinkedBundle, "sha256">[]) =>
      bundles.map(({ sha256 }) => sha256);
    const isSame = isDeepStrictEqual(checksums(plan.linked), checksums(note.linked));
    if (!isSame || !existsSync(join(this.#store.view, "lib"))) {
      // The note comes first, because a library that is in the view may be loaded at once.
      const added = plan.linked.filter(({ sha256 }) => !checksums(note.seen).includes(sha256));
      const seen = [...note.seen, ...added];
      await this.#write({ ...note, seen });
      linkView(this.#store.view, note.binDir, this.#treesOf(plan.linked));
      await this.#write({ ...note, seen, linked: [...plan.linked] });
    }
    return plan;
  }

  #treesOf(bundles: readonly LinkedBundle[]): string[] {
    return bundles.map(({ sha256 }) => this.#store.treeOf(sha256));
  }

  async #write(given: Note): Promise<void> {
    const note = noteSchema.parse(given);
    if (!isDeepStrictEqual(note, this.#note) || !existsSync(this.#file)) {
      await writeDurable(this.#file, JSON.stringify(note));
    }
    this.#note = note;
  }
}
