/**
 * A cluster that has taken over from a primary inherits its closed databases (docs/adopt.md). The leader opens them only
 * when the other machines count, so that no application's commit is ever on one disk alone.
 */
import type { Logger } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/internal/local-sql.ts";
import { closedSchemaSql, reopenSql } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { leadsWithQuorum } from "../roles.ts";
import { rulesetOf } from "./cohort-changes.ts";
import type { RecordStore } from "./record-store.ts";

/** Two nodes keep every commit on two disks, so they wait only this long for the others. */
const patienceMs = 30_000;

/** Pure. `waitedMs` counts from the moment at which the cohort had two nodes. */
export const mayOpen = (members: number, wanted: number, waitedMs: number): boolean =>
  members >= wanted || (members >= 2 && waitedMs > patienceMs);

export class Opening {
  readonly #config: SidecarConfig;
  readonly #recordStore: RecordStore;
  readonly #logger: Logger;
  #twoSinceMs: number | undefined;

  constructor(config: SidecarConfig, recordStore: RecordStore, logger: Logger) {
    this.#config = config;
    this.#recordStore = recordStore;
    this.#logger = logger;
  }

  get isDue(): boolean {
    return this.#recordStore.record.opensWith !== undefined;
  }

  get warnings(): string[] {
    const { opensWith } = this.#recordStore.record;
    return opensWith === undefined
      ? []
      : [`THE ADOPTED DATABASES ARE CLOSED until the cluster has ${opensWith} nodes: see docs/adopt.md`];
  }

  /** Returns true when nothing is left to do. */
  async look(status: NodeStatus): Promise<boolean> {
    const { opensWith } = this.#recordStore.record;
    if (opensWith === undefined || !leadsWithQuorum(status)) {
      return opensWith === undefined;
    }
    const members = rulesetOf(status)?.cohort.length ?? 0;
    const nowMs = performance.now();
    this.#twoSinceMs = members < 2 ? undefined : (this.#twoSinceMs ?? nowMs);
    // An operator or an earlier leader may have opened them.
    if ((await this.#sql(closedSchemaSql)).length > 0) {
      if (!mayOpen(members, opensWith, nowMs - (this.#twoSinceMs ?? nowMs))) {
        return false;
      }
      await this.#sql(reopenSql);
      this.#logger.info({ members }, "the adopted databases are open: the pause is over");
    }
    await this.#recordStore.change(({ record: { opensWith: _, ...record }, invitations }) => ({
      record,
      invitations,
    }));
    return true;
  }

  #sql(text: string): ReturnType<typeof localQuery> {
    const { dir, ports } = this.#config;
    return localQuery({ socketDirectory: nodePaths(dir).run, port: ports.postgres }, text, {
      options: `${ownSession} -c event_triggers=off`,
      applicationName: "quorate sidecar",
    });
  }
}
