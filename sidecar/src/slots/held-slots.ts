/**
 * This node's replication slots. They are part of its status, so that a leader change knows them without asking
 * Postgres. Each slot is a directory: a node without slots only lists one, and runs no SQL.
 */
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { type Logger, messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { SlotReport } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { copierSlot, listSlots, wakeCopier } from "@quorate/proto/coordination/slot-list.ts";
import type { Part } from "../part.ts";

type HeldSlotsOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly status: () => NodeStatus;
  /** The addresses of the other sidecars. */
  readonly peers: () => readonly string[];
  readonly logger: Logger;
};

const listMs = 1_000;
/** Postgres is asked at this interval about what the directories don't show: a slot that falls behind or is invalid. */
const askMs = 10_000;
const timeoutMs = 5_000;

export class HeldSlots implements Part {
  readonly #options: HeldSlotsOptions;
  readonly #ticker: Ticker;
  #known: { readonly all: readonly SlotReport[]; readonly names: readonly string[] } | undefined;
  /** The last answer of Postgres is reused until that time, as long as the situation stays the same. */
  #asked: { readonly situation: string; readonly untilMs: number } | undefined;

  constructor(options: HeldSlotsOptions) {
    this.#options = options;
    const failed = (error: unknown): void =>
      options.logger.debug({ problem: messageOf(error) }, "can't list the logical slots now");
    this.#ticker = new Ticker(listMs, () => this.#poll().catch(failed));
  }

  /** Returns the logical slots that this node could serve as the leader, or undefined if they aren't known. */
  get names(): readonly string[] | undefined {
    return this.#known?.names;
  }

  get all(): readonly SlotReport[] | undefined {
    return this.#known?.all;
  }

  start(): void {
    this.#ticker.start();
  }

  suspend(isSuspended: boolean): void {
    if (isSuspended) {
      this.end();
    } else {
      this.start();
    }
  }

  end(): void {
    this.#known = undefined;
    void this.#ticker.stop();
  }

  /** A leader tells its followers when a slot has come or gone, so that their copies follow at once. */
  #note(all: readonly SlotReport[], names: readonly string[]): void {
    const [changed] = new Set(names).symmetricDifference(new Set(this.names));
    this.#known = { all, names };
    if (changed !== undefined && this.#options.status().state === "leader") {
      void Promise.all(this.#options.peers().map((peer) => wakeCopier(peer, changed)));
    }
  }

  async #poll(): Promise<void> {
    const { config, paths, status } = this.#options;
    const { postgres, consistent, state, term, pid } = status();
    if (postgres !== "running" || !consistent) {
      this.#known = undefined;
      this.#asked = undefined;
      return;
    }
    // No query is made during a leader change, so as not to slow it down.
    if (state !== "leader" && state !== "follower") {
      return;
    }
    const directories = (await readdir(join(paths.data, "pg_replslot"))).filter(
      (name) => name !== copierSlot,
    );
    if (directories.length === 0) {
      this.#note([], []);
      this.#asked = undefined;
      return;
    }
    const situation = `${pid} ${term} ${directories}`;
    if (situation === this.#asked?.situation && performance.now() < this.#asked.untilMs) {
      return;
    }
    const all = await listSlots({ socketDirectory: paths.run, port: config.ports.postgres }, timeoutMs);
    // A follower's own slots were made on it, or are from an earlier term, until the copier takes them over.
    const isLeftOver = ({ kind, copy }: SlotReport): boolean =>
      kind === "logical" && !copy && state === "follower";
    const usable = all.filter(
      (slot) => slot.kind === "logical" && !slot.temporary && slot.invalid === "" && !isLeftOver(slot),
    );
    this.#note(
      all,
      usable.map(({ name }) => name),
    );
    // A new slot has its directory before the view shows it.
    const isChanging =
      all.length !== directories.length || all.some(({ copy, temporary }) => copy && temporary);
    const pauseMs = all.some(isLeftOver) ? 2 * listMs : askMs;
    this.#asked = isChanging ? undefined : { situation, untilMs: performance.now() + pauseMs };
  }
}
