/**
 * PostgreSQL delays replay only at commit records. What comes before the next one is replayed at once: the lock of a
 * TRUNCATE, or the removal of a database's files. So while a node is delayed, the leader commits an empty transaction
 * every few seconds, and replay is never more than that ahead of the delay.
 */

import { type Logger, messageOf } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import type { NodeStatus } from "@quorate/proto";
import type { Part } from "../part.ts";
import { leadsWithQuorum } from "../roles.ts";

export type DelayMarksOptions = {
  readonly recordStore: { readonly record: ClusterRecord };
  readonly status: () => NodeStatus;
  readonly postgres: LocalServer;
  readonly logger: Logger;
};

const everyMs = 5_000;

/** A session with such a name, in the database "postgres", keeps no cluster awake. */
const session = { applicationName: "quorate sidecar", options: ownSession };

/** A delayed node that is away needs them, too. A leader that hands over or falls asleep must add no WAL. */
const needsMarks = (status: NodeStatus): boolean =>
  Object.keys(status.replayDelays ?? {}).length > 0 &&
  !status.quiesced &&
  status.sleep !== "suspended" &&
  leadsWithQuorum(status);

export class DelayMarks implements Part {
  readonly #options: DelayMarksOptions;
  #last: { readonly term: number; readonly atMs: number } | undefined;
  /** Only one commit is under way at a time, because without a quorum each would wait for ever. */
  #isCommitting = false;
  #problem: string | undefined;

  constructor(options: DelayMarksOptions) {
    this.#options = options;
  }

  /** This runs at each status of Postgres, before gateways hear of that status. */
  noticed(): void {
    if (this.#isCommitting || this.#options.recordStore.record.replayDelays === undefined) {
      return;
    }
    const status = this.#options.status();
    const atMs = performance.now();
    if (needsMarks(status) && (this.#last?.term !== status.term || atMs - this.#last.atMs >= everyMs)) {
      this.#last = { term: status.term, atMs };
      void this.#commit();
    }
  }

  async #commit(): Promise<void> {
    const { postgres, status, logger } = this.#options;
    this.#isCommitting = true;
    try {
      await localQuery(postgres, "select pg_current_xact_id()", session);
      this.#problem = undefined;
    } catch (error) {
      const problem = messageOf(error);
      if (problem !== this.#problem && needsMarks(status())) {
        logger.warn({ problem }, "can't commit for the delayed replicas, which may replay a DROP too early");
      }
      this.#problem = problem;
    } finally {
      this.#isCommitting = false;
    }
  }
}
