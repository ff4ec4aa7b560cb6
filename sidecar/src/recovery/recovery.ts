/**
 * Going on without a quorum, for `cluster recover` and `region promote` (docs/internals/decisions.md#0033-eras). The operator's decision is
 * one write of this node's record, which names the new era. From then on the sidecars go on by themselves, also after a
 * restart: all founders store it, the first of them holds the election, and the new leader commits that record.
 */
import { messageOf, sleep } from "@quorate/common";
import type { RecordedRecovery } from "@quorate/config/cluster-record.ts";
import { cohortIds, type Era, isChosen, isLeftBehind, isSameEra, term } from "@quorate/consensus";
import { whyNotNewest, withNewestLog } from "@quorate/consensus/era-witnesses.ts";
import { addressesOf } from "@quorate/proto/coordination/addresses.ts";
import type { OperationHandlers, RequestOf } from "@quorate/proto/management.ts";
import { openSession } from "../cluster/cohort-changes.ts";
import { refuse } from "../cluster/record-store.ts";
import { leadsWithQuorum } from "../roles.ts";
import { eraIn } from "./recorded-era.ts";
import { type Plan, type Planner, planRecovery } from "./recovery-plan.ts";
import { participantsOf, readFencedLog, readLogs } from "./witnesses.ts";

export type RecoveryOptions = Planner & {
  /** Makes the node refuse the certificates that its record revokes. */
  readonly shutOut: () => Promise<void>;
};

const hearTimeoutMs = 20_000;

export class Recovery {
  readonly #options: RecoveryOptions;
  #isWorking = false;
  #beginning: Promise<unknown> = Promise.resolve();
  #problem: string | undefined;

  constructor(options: RecoveryOptions) {
    this.#options = options;
  }

  /** Why a recovery that is under way hasn't succeeded yet. */
  get problem(): string | undefined {
    const isOpen = this.#options.recordStore.record.recovery?.isDone === false;
    return isOpen && this.#problem !== undefined
      ? `the recovery is tried again: ${this.#problem}`
      : undefined;
  }

  get warnings(): string[] {
    const { node } = this.#options;
    const behind =
      "it is fenced, because the cluster has gone on without it. Its data will be put aside, and copied again";
    return [
      ...(this.problem === undefined ? [] : [this.problem]),
      ...(isLeftBehind(node.core) ? [behind] : []),
    ];
  }

  async #begin({ lost, region, isLossless }: RequestOf<"beginRecovery">): Promise<Plan> {
    const { node, recordStore } = this.#options;
    const { plan, decision } = await planRecovery(this.#options, region);
    if (decision === undefined) {
      return plan;
    }
    if (lost !== undefined && plan.lost.toSorted().join() !== lost.toSorted().join()) {
      throw refuse("other nodes answer now than a moment ago: run the command again. Nothing was changed");
    }
    if (isLossless === true && plan.loss?.isNone !== true) {
      throw refuse(
        "commits may be lost now, unlike a moment ago: run the command again. Nothing was changed",
      );
    }
    await recordStore.adopt(decision);
    const era = eraIn(decision);
    if (era === undefined || !isSameEra(era, eraIn(recordStore.record))) {
      throw refuse("another command has begun meanwhile: run this one again. Nothing was changed");
    }
    const { loss } = plan;
    node.logger.warn(
      { lost: plan.lost, region, loss },
      "an operator has given up the quorum: a new era begins",
    );
    // A node that can be told, but whose answers don't arrive, is fenced by this.
    for (const address of recordStore.peers) {
      void recordStore.exchange(address);
    }
    return { ...plan, stage: "begun" };
  }

  #beginInTurn(request: RequestOf<"beginRecovery">): Promise<Plan> {
    const begun = this.#beginning.then(() => this.#begin(request));
    this.#beginning = begun.catch(() => undefined);
    return begun;
  }

  /** Is called every second, and when the record has changed. */
  look(): void {
    const { recordStore, node } = this.#options;
    const { recovery } = recordStore.record;
    const era = recovery?.isDone === false ? eraIn({ recovery }) : undefined;
    if (recovery === undefined || era === undefined || this.#isWorking || node.hold !== undefined) {
      return;
    }
    this.#isWorking = true;
    void this.#step(recovery, era)
      .then(
        () => undefined,
        (error: unknown) => messageOf(error),
      )
      .then((problem) => {
        if (problem !== undefined && problem !== this.#problem) {
          node.logger.warn(`the recovery is tried again: ${problem}`);
        }
        this.#problem = problem;
        this.#isWorking = false;
        if (recordStore.record.recovery !== recovery) {
          this.look();
        }
      });
  }

  async #step(recovery: RecordedRecovery, era: Era): Promise<void> {
    const status = this.#options.node.status();
    if (status.postgres === "absent" && cohortIds(era.first).includes(status.node)) {
      throw new Error("it needs the data of this node, which is gone. Run the command again");
    }
    if (era.stage === "proposed") {
      await this.#choose(era);
    } else if ((status.ruleset?.version ?? 0) >= era.first.version) {
      await (leadsWithQuorum(status) ? this.#finish(recovery, era) : undefined);
    } else if (cohortIds(era.first)[0] === status.node && status.postgres === "running") {
      await this.#elect(recovery, era);
    }
  }

  /** Tells the other founders, and the witnesses. Returns the era that each of them has then. */
  async #tell(era: Era): Promise<Map<string, Era | undefined>> {
    const { config, recordStore } = this.#options;
    const asked = participantsOf(this.#options, era).map(async ({ id, grpc }) => {
      const record = id === config.node.id ? recordStore.record : await recordStore.exchange(grpc);
      return [id, eraIn(record)] as const;
    });
    return new Map(await Promise.all(asked));
  }

  async #choose(era: Era): Promise<void> {
    const { recordStore } = this.#options;
    const stored = await this.#tell(era);
    const { record } = recordStore;
    if (
      record.recovery === undefined ||
      !isSameEra(era, eraIn(record)) ||
      eraIn(record)?.stage !== "proposed"
    ) {
      return;
    }
    if (!isChosen(era, (id) => stored.get(id))) {
      const lacking = cohortIds(era.first).filter((id) => !isSameEra(era, stored.get(id)));
      throw new Error(
        `no agreement from ${lacking.join(", ")}. If one is gone, or two commands have met, run the command again`,
      );
    }
    const logs = era.witnesses === undefined ? undefined : await readLogs(this.#options, era, stored);
    const problem = logs === undefined ? null : whyNotNewest(era, logs);
    if (problem !== null) {
      // The plan had to guess from statuses. The operator has agreed to go on with whichever node has the newest log.
      const { id } = this.#options.config.node;
      if (withNewestLog(logs ?? [])?.id === id && !cohortIds(era.first).includes(id)) {
        await this.#beginInTurn({ lost: record.recovery.lost, isLossless: true });
        return;
      }
      throw new Error(`${problem}. If this lasts, run the command again`);
    }
    // Another command may have come meanwhile, and then this record doesn't outrank its era.
    await recordStore.adopt({
      ...record,
      version: record.version + 1,
      recovery: { ...record.recovery, isChosen: true, ...(logs && { isCompared: true }) },
    });
  }

  async #elect(recovery: RecordedRecovery, era: Era): Promise<void> {
    const { node, shutOut } = this.#options;
    const { first } = era;
    const own = node.status();
    await Promise.all([shutOut(), this.#tell(era)]);
    const others = addressesOf([first]).flatMap(({ id, grpc }) => (id === own.node ? [] : grpc));
    const session = openSession(own, others, node.logger);
    try {
      const isHeard = () => cohortIds(first).every((id) => session.status(id) !== undefined) || undefined;
      await session.require(`${cohortIds(first).join(", ")} to answer`, isHeard, hearTimeoutMs);
      const isInForce = () =>
        session.statuses().some(({ ruleset }) => (ruleset?.version ?? 0) >= first.version);
      if (isInForce()) {
        return;
      }
      const { region, lost, empty } = recovery;
      const recovers =
        era.witnesses === undefined
          ? `an operator has given up ${[...lost, ...empty].join(", ")}`
          : "elections kept failing, so an operator has let a node that has every commit go on alone";
      const reason = region === undefined ? recovers : `an operator has promoted region ${region}`;
      const startedMs = performance.now();
      const outcome = await session.shell.change({
        reason,
        era: first,
        rulesets: [first],
        highestTerm: term(Math.max(era.term, ...session.statuses().map(({ promisedTerm }) => promisedTerm))),
        jitter: Math.random(),
      });
      if (outcome.kind === "failed") {
        await sleep(outcome.retryAfterMs);
        throw new Error(outcome.reason);
      }
      const durationMs = Math.round(performance.now() - startedMs);
      // The leader writes the ruleset after it has begun to lead.
      await session.waitFor(() => isInForce() || undefined, hearTimeoutMs);
      const led = `${outcome.leader} leads term ${outcome.term}`;
      const row = region === undefined ? "recover" : "promote";
      await session.record({ kind: "planned", row, reason, outcome: led, ok: true, durationMs });
    } finally {
      session.close();
    }
  }

  /** Only the era's leader calls this. */
  async #finish(recovery: RecordedRecovery, era: Era): Promise<void> {
    await this.#options.recordStore.change((stored) => {
      if (!isSameEra(era, eraIn(stored.record))) {
        throw refuse("a later era has begun");
      }
      return { ...stored, record: { ...stored.record, recovery: { ...recovery, isDone: true } } };
    });
  }

  readonly handlers: Pick<OperationHandlers, "planRecovery" | "beginRecovery" | "fencedLog"> = {
    fencedLog: (request) => readFencedLog(this.#options, request),
    planRecovery: async ({ region }) => (await planRecovery(this.#options, region)).plan,
    beginRecovery: (request) => this.#beginInTurn(request),
  };
}
