/** The view from which the node's Postgres runs, and the note from which a sidecar that adopts that Postgres knows it. */
import { existsSync, readFileSync, realpathSync } from "node:fs";
import { rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { messageOf, writeDurable } from "@quorate/common";
import { bundleManifestSchema } from "@quorate/config/bundle.ts";
import type { BundleStore } from "@quorate/config/bundles/store.ts";
import { isViewOf, linkView, makeView } from "@quorate/config/bundles/view.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { z } from "zod";
import { libraryNames } from "../checks/machine-probes.ts";
import { settingsWith } from "./contents.ts";
import { type LinkPlan, planLinks } from "./link-plan.ts";
import { hasLibrary } from "./scratch.ts";
import type { Prepared } from "./supply.ts";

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
  /** Postgres runs from the installation because the view couldn't be made, for example on a full disk. */
  #unmade: Pick<Note, "leftOut"> | undefined;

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
    return this.#note !== undefined || this.#unmade !== undefined;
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
    const { postgres, app } = config;
    if (this.#unmade !== undefined) {
      const settings = settingsWith(postgres.settings, [], app, this.#unmade.leftOut);
      return { ...config, postgres: { ...postgres, settings } };
    }
    if (this.#note === undefined) {
      return config;
    }
    const { binDir, linked, leftOut } = this.#note;
    const bin = join(this.#store.view, "bin");
    const needs = linked.map((each) => (wanted.includes(each.name) ? each : { ...each, preload: [] }));
    const settings = settingsWith(postgres.settings, needs, app, leftOut);
    // After an upgrade the view belongs to the former programs, until the next start makes it again.
    const isUsable = binDir === postgres.binDir && existsSync(join(bin, "postgres"));
    return { ...config, postgres: { ...postgres, settings, ...(isUsable && { binDir: bin }) } };
  }

  /** Call this only while no Postgres runs. */
  async remove(): Promise<void> {
    await rm(this.#file, { force: true });
    this.#note = undefined;
    this.#unmade = undefined;
    await rm(this.#store.view, { recursive: true, force: true });
  }

  /** Returns undefined if it has worked. Otherwise it returns `prepared` with a problem for each bundle. */
  async #makeFiles(binDir: string, prepared: Prepared): Promise<Prepared | undefined> {
    try {
      await makeView(this.#store.view, binDir, this.#treesOf(prepared.ready));
      return undefined;
    } catch (error) {
      await rm(this.#store.view, { recursive: true, force: true });
      const more = prepared.ready.map(
        ({ name }) => [name, `${name} can't be installed on this node: ${messageOf(error)}`] as const,
      );
      return { ...prepared, ready: [], problems: new Map([...prepared.problems, ...more]) };
    }
  }

  /** Call this only while no Postgres runs. Returns what Postgres will start with. */
  async make({ postgres: { binDir, settings } }: SidecarConfig, prepared: Prepared): Promise<Prepared> {
    const { view } = this.#store;
    const { ready, problems } = prepared;
    const failure = await this.#makeFiles(binDir, prepared);
    // Postgres must start, because its database may be the only place that has the missing bundle.
    const lackedBy = (root: string): string[] =>
      libraryNames(settings["shared_preload_libraries"]).filter((name) => !hasLibrary(root, name));
    if (failure !== undefined) {
      await this.remove();
      this.#unmade = { leftOut: lackedBy(dirname(realpathSync(binDir))) };
      return failure;
    }
    this.#unmade = undefined;
    const leftOut = problems.size === 0 ? [] : lackedBy(view);
    const note = noteSchema.parse({ binDir, linked: ready, seen: ready, leftOut });
    await this.#write(note).catch(async () => {
      // Only the next sidecar needs the file, and without it that one restarts Postgres.
      await rm(this.#file, { force: true });
      this.#note = note;
    });
    return prepared;
  }

  /** If the last start couldn't make the view, no bundle is ready until that works, because a restart wouldn't help. */
  async retry(binDir: string, prepared: Prepared): Promise<Prepared> {
    return (this.#unmade && (await this.#makeFiles(binDir, prepared))) ?? prepared;
  }

  /** The names of the bundles that work in the running Postgres, and have failed only with the programs of its next start. */
  lostByRestart(binDir: string, { failed }: Prepared): string[] {
    const names = this.linked.filter(({ sha256 }) => failed.includes(sha256)).map(({ name }) => name);
    return names.length === 0 || isViewOf(this.#store.view, binDir) ? [] : names;
  }

  /** Makes the changes that the running Postgres can take, and links files that the installation has gained. */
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
    } else if (isViewOf(this.#store.view, note.binDir)) {
      linkView(this.#store.view, note.binDir, this.#treesOf(note.linked));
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
