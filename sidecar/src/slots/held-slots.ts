/**
 * Which failover slots this node could serve as the leader. They are part of its status, so that a leader change knows
 * them without asking Postgres. Each slot is a directory: a node without slots only lists one, and runs no SQL.
 */
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { localQuery } from "@quorate/backup/local-sql.ts";
import { type Logger, messageOf } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { Ticker } from "../ticker.ts";
import { copierSlot } from "./slot-plan.ts";

type HeldSlotsOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly status: () => NodeStatus;
  readonly logger: Logger;
};

const listMs = 1_000;
/** For what the list of directories doesn't show: a slot has become invalid, or its owner has set `failover`. */
const askMs = 30_000;
const timeoutMs = 5_000;

/** A follower's own slots are from an earlier term. A copy is temporary until it can be used. */
const allSlots = `select slot_name::text as name, synced and temporary as unfinished,
    failover and not temporary and invalidation_reason is null and (synced or not pg_is_in_recovery()) as usable
  from pg_replication_slots order by 1`;

export class HeldSlots {
  readonly #options: HeldSlotsOptions;
  readonly #ticker: Ticker;
  #names: readonly string[] | undefined;
  /** The last answer of Postgres counts until then, in the same situation. */
  #asked: { readonly situation: string; readonly untilMs: number } | undefined;

  constructor(options: HeldSlotsOptions) {
    this.#options = options;
    const failed = (error: unknown): void =>
      options.logger.debug({ problem: messageOf(error) }, "can't list the logical slots now");
    this.#ticker = new Ticker(listMs, () => this.#look().catch(failed));
    this.#ticker.start();
  }

  /** Undefined: not known. */
  get names(): readonly string[] | undefined {
    return this.#names;
  }

  /** While the node is suspended, and at its end. */
  rest(rests: boolean): void {
    if (rests) {
      this.#names = undefined;
      void this.#ticker.stop();
    } else {
      this.#ticker.start();
    }
  }

  async #look(): Promise<void> {
    const { config, paths, status } = this.#options;
    const { postgres, consistent, state, term, pid } = status();
    if (postgres !== "running" || !consistent) {
      this.#names = undefined;
      this.#asked = undefined;
      return;
    }
    // A leader change is not disturbed.
    if (state !== "leader" && state !== "follower") {
      return;
    }
    const directories = await readdir(join(paths.data, "pg_replslot"));
    if (directories.every((name) => name === copierSlot)) {
      this.#names = [];
      this.#asked = undefined;
      return;
    }
    const situation = `${pid} ${term} ${directories}`;
    if (situation === this.#asked?.situation && performance.now() < this.#asked.untilMs) {
      return;
    }
    const rows = await localQuery({ socketDirectory: paths.run, port: config.ports.postgres }, allSlots, {
      statementTimeoutMs: timeoutMs,
      applicationName: "quorate slots",
    });
    this.#names = rows.filter(({ usable }) => usable).map(({ name }) => String(name));
    // A new slot has its directory before the view shows it.
    const isChanging = rows.length !== directories.length || rows.some(({ unfinished }) => unfinished);
    this.#asked = isChanging ? undefined : { situation, untilMs: performance.now() + askMs };
  }
}
