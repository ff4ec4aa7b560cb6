/**
 * A cluster that has taken over from a primary inherits its closed databases (docs/adopt.md). The leader opens them only
 * when another machine counts, so that no application's commit is ever on one disk alone. Until then it raises an alarm.
 */
import { type Logger, messageOf } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { closedSchemaSql, reopenSql } from "@quorate/config/cluster-record.ts";
import type { NodeStatus, NodeWarning } from "@quorate/proto";
import type { Part, SidecarEvent } from "../part.ts";
import { leadsWithQuorum, meetsRule } from "../roles.ts";
import { rulesetOf } from "./cohort-changes.ts";
import type { RecordStore } from "./record-store.ts";

export type OpeningOptions = {
  readonly recordStore: Pick<RecordStore, "record" | "change">;
  readonly status: () => NodeStatus;
  /** It must not read the status, which has this part's warnings. */
  readonly isLeader: () => boolean;
  /** Runs a statement in the database "postgres", and returns its rows. */
  readonly sql: (text: string) => Promise<readonly unknown[]>;
  readonly logger: Pick<Logger, "info">;
};

/** What the leader has found in the database. `problem` is the error of its last attempt. */
type Seen = {
  readonly term: number;
  readonly members: number;
  readonly atMs: number;
  readonly isClosed: boolean;
  readonly problem?: string;
};

/** An operator may open the databases by hand. */
const lookAgainMs = 2_000;

export const openingSql =
  (postgres: LocalServer): OpeningOptions["sql"] =>
  (text) =>
    localQuery(postgres, text, {
      options: `${ownSession} -c event_triggers=off`,
      applicationName: "quorate sidecar",
    });

export class Opening implements Part {
  readonly #options: OpeningOptions;
  #seen: Seen | undefined;
  #isBusy = false;

  constructor(options: OpeningOptions) {
    this.#options = options;
  }

  /** Only the leader tells, because a follower's copy of the record may be from before the opening. */
  get statusWarnings(): NodeWarning[] {
    const { recordStore, isLeader } = this.#options;
    const { opensWith } = recordStore.record;
    if (!(this.#seen?.isClosed ?? opensWith !== undefined) || !isLeader()) {
      return [];
    }
    const until = opensWith === undefined ? "" : ` until ${opensWith} nodes count towards the quorum`;
    const problem = this.#seen?.problem === undefined ? "" : ` (${this.#seen.problem})`;
    return [
      {
        kind: "databases_closed",
        reason: `the adopted databases refuse all clients${until}${problem}`,
        advice: `${opensWith === undefined ? "Open them" : 'Run "quorate node join" on the other machines, or open them'} by hand: see "If something fails" in docs/adopt.md.`,
      },
    ];
  }

  noticed({ kind }: SidecarEvent): void {
    if (kind === "status") {
      void this.look();
    }
  }

  /** Every leader looks once, because a restore brings a closing back without its record. It never rejects. */
  async look(): Promise<void> {
    if (this.#isBusy || !this.#options.isLeader()) {
      return;
    }
    const [status, seen] = [this.#options.status(), this.#seen];
    const { opensWith } = this.#options.recordStore.record;
    const isSettled = seen?.isClosed === false && seen.problem === undefined && opensWith === undefined;
    if ((isSettled && seen.term === status.term) || !leadsWithQuorum(status)) {
      return;
    }
    // Other nodes count only if the rule in force makes each commit wait for one of them.
    const members = meetsRule(status, []) ? 1 : (rulesetOf(status)?.cohort.length ?? 0);
    const now = { term: status.term, members, atMs: performance.now() };
    if (seen?.term === now.term && seen.members === now.members && now.atMs - seen.atMs < lookAgainMs) {
      return;
    }
    this.#isBusy = true;
    try {
      await this.#open(now, opensWith);
    } catch (error) {
      const isClosed = this.#seen?.isClosed ?? opensWith !== undefined;
      this.#seen = { ...now, isClosed, problem: messageOf(error) };
    } finally {
      this.#isBusy = false;
    }
  }

  async #open(now: Omit<Seen, "isClosed">, opensWith: number | undefined): Promise<void> {
    const { sql, recordStore, logger } = this.#options;
    const isClosed = (await sql(closedSchemaSql)).length > 0;
    this.#seen = { ...now, isClosed };
    if (opensWith === undefined || (isClosed && now.members < opensWith)) {
      return;
    }
    if (isClosed) {
      await sql(reopenSql);
      this.#seen = { ...now, isClosed: false };
      logger.info({ members: now.members }, "the adopted databases are open: the pause is over");
    }
    await recordStore.change(({ record: { opensWith: _, ...record }, invitations }) => ({
      record,
      invitations,
    }));
  }
}
