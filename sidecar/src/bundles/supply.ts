/** Gets the files of bundles onto this node from wherever the cluster has them, and lets each one pass its trial. */
import { hasText, messageOf, writeDurable } from "@quorate/common";
import type { ListedBundle } from "@quorate/config/bundles/list.ts";
import { type Query, takeFromRows } from "@quorate/config/bundles/rows.ts";
import { BundleStore, type Piece } from "@quorate/config/bundles/store.ts";
import { installationPrint } from "@quorate/config/bundles/view.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { nodeDirOf } from "@quorate/config/twin.ts";
import { type BundleContents, manage } from "@quorate/proto/management.ts";
import { readContents } from "./contents.ts";
import type { Programs } from "./scratch.ts";
import { whyTrialFails } from "./trial.ts";

export type SupplyOptions = {
  /** Returns the configuration with the cluster's settings, without those of bundles. */
  readonly config: () => SidecarConfig;
  readonly store: BundleStore;
  /** The addresses of the other sidecars. */
  readonly peers: () => readonly string[];
  /** Undefined while this node's Postgres can't be asked. */
  readonly query: () => Query | undefined;
};

export type Prepared = {
  /** In the order of the list. */
  readonly ready: readonly BundleContents[];
  /** By name: a sentence about each bundle that isn't ready. */
  readonly problems: ReadonlyMap<string, string>;
  /** The checksums of those among them whose files are there, but which haven't passed their trial. */
  readonly failed: readonly string[];
};

/** A start of Postgres waits this long for other nodes. Then it goes on, and the node reads its own database. */
const firstPieceMs = 10_000;

async function pieceFrom(address: string, sha256: string, start: number): Promise<Piece> {
  const piece = await manage(
    address,
    "readBundle",
    { sha256, start },
    start === 0 ? firstPieceMs : undefined,
  );
  if (piece === null) {
    throw new Error(`${address} doesn't have it`);
  }
  return { ...piece, data: Buffer.from(piece.data, "base64") };
}

/** Calls must not overlap. */
export class BundleSupply {
  readonly #options: SupplyOptions;
  readonly #contents = new Map<string, BundleContents>();

  constructor(options: SupplyOptions) {
    this.#options = options;
  }

  /** Returns what this process has already read. */
  known(sha256: string): BundleContents | undefined {
    return this.#contents.get(sha256);
  }

  /** Fetches and unpacks the bundle unless that has been done. */
  async open(sha256: string, shownAs?: string): Promise<BundleContents> {
    const { store } = this.#options;
    if (!store.has(sha256)) {
      await this.#fetch(sha256);
    }
    await store.unpacked(sha256, shownAs);
    const contents = this.#contents.get(sha256) ?? (await readContents(store, sha256));
    this.#contents.set(sha256, contents);
    return contents;
  }

  /** A twin takes it from its node. Others ask their own database, and then the node that answers first. */
  async #fetch(sha256: string): Promise<void> {
    const { config, store, peers, query } = this.#options;
    const beside = new BundleStore(nodeDirOf(config()));
    if (beside.has(sha256)) {
      return store.receive(sha256, (start) => beside.read(sha256, start));
    }
    const own = query();
    if (own !== undefined && (await takeFromRows(own, store, sha256).catch(() => false))) {
      return;
    }
    const asked = peers().map(async (address) => ({ address, first: await pieceFrom(address, sha256, 0) }));
    const { address, first } = await Promise.any(asked).catch(() => {
      throw new Error("neither this node's database nor another node has its file");
    });
    await store.receive(sha256, async (start) => (start === 0 ? first : pieceFrom(address, sha256, start)));
  }

  /**
   * `listed` are all bundles for these programs. One that has passed its trial is tried again only with another
   * installation, or with `again`.
   */
  async prepare(listed: readonly ListedBundle[], programs: Programs, again = false): Promise<Prepared> {
    const { config, store } = this.#options;
    const ready: BundleContents[] = [];
    const problems = new Map<string, string>();
    const failed: string[] = [];
    for (const { name, sha256 } of listed) {
      try {
        const bundle = await this.open(sha256);
        const [tried, print] = [store.triedFileOf(sha256), installationPrint(programs.binDir)];
        if (again || !hasText(tried, print)) {
          const why = await whyTrialFails({ config: config(), store, programs, bundle, others: ready }).catch(
            (error: unknown) => `${name} can't be tried: ${messageOf(error)}`,
          );
          if (why !== undefined) {
            problems.set(name, why);
            failed.push(sha256);
            continue;
          }
          // A trial with other programs says nothing about those that the node runs.
          const isOwn = programs.binDir === config().postgres.binDir;
          // If the disk is too full for this file, the trial is only repeated.
          await (isOwn && writeDurable(tried, print).catch(() => undefined));
        }
        ready.push(bundle);
      } catch (error) {
        problems.set(name, `${name} is missing: ${messageOf(error)}`);
      }
    }
    return { ready, problems, failed };
  }

  /** Removes all other bundles from this node. */
  async keepOnly(kept: ReadonlySet<string>): Promise<void> {
    const { store } = this.#options;
    for (const sha256 of [...this.#contents.keys()].filter((each) => !kept.has(each))) {
      this.#contents.delete(sha256);
    }
    await store.keepOnly(kept);
  }
}
