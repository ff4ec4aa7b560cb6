/**
 * Going on without a quorum (docs/decisions/0033). The decision is one write of the node's record: the lost machines
 * are gone from it, their certificates are revoked, and it names the new era. From then on the sidecar holds the
 * election by itself, also after a restart, until a leader has committed that record.
 */
import { formats, messageOf, sleep, stamped } from "@quorate/common";
import type { ClusterRecord, RecordedRecovery } from "@quorate/config/cluster-record.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  cohortIds,
  formatRuleset,
  nextEra,
  parseRuleset,
  planEra,
  type Ruleset,
  term,
  withLife,
} from "@quorate/consensus";
import { addressesOf, addressProperties } from "@quorate/orchestrator/addresses.ts";
import { rulesetFor } from "@quorate/orchestrator/policy-text.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage, type OperationHandlers, type ReplyOf } from "@quorate/proto/management.ts";
import { openSession } from "../cluster/errands.ts";
import { type RecordKeeper, refuse } from "../cluster/record-keeper.ts";
import { leadsWithQuorum } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { archiveEnd } from "./archive-end.ts";
import { withGivenUp } from "./given-up.ts";
import { hasNoTail, lossOf, placesOf, sight, sightedBy, tailOf } from "./survey.ts";

export type RecoveryOptions = {
  readonly config: SidecarConfig;
  readonly node: SidecarNode;
  readonly keeper: RecordKeeper;
  /** The node refuses the certificates that its record revokes. */
  readonly shutOut: () => Promise<void>;
};

type Plan = ReplyOf<"planRecovery">;
/** `decision`: the record that begins it. */
type Planned = { readonly plan: Plan; readonly decision?: ClusterRecord };

const hearTimeoutMs = 20_000;
const tellTimeoutMs = 8_000;

function rulesetsIn(...texts: readonly (string | undefined)[]): Ruleset[] {
  return texts.map((text) => parseRuleset(text ?? "")).flatMap((each) => (each.ok ? each.ruleset : []));
}

function planOf(stage: Plan["stage"], { ruleset, empty, lost, policy }: RecordedRecovery): Plan {
  return { stage, survivors: rulesetsIn(ruleset).flatMap(cohortIds), empty, lost, policy };
}

/** Pure. Its version outranks all that the lost machines may still write. */
export function recordAfter(record: ClusterRecord, recovery: RecordedRecovery): ClusterRecord {
  const members: readonly string[] = rulesetsIn(recovery.ruleset).flatMap(cohortIds);
  const nodes = record.nodes.map((node) => {
    const { observer: _, leaving: __, ...member } = node;
    return members.includes(node.id) ? member : node;
  });
  const left = nodes.length > 0 ? withGivenUp({ ...record, nodes }, recovery.lost) : record;
  return stamped(formats.record, { ...left, version: nextEra(record.version), recovery });
}

export class Recovery {
  readonly #options: RecoveryOptions;
  #isWorking = false;
  #beginning: Promise<unknown> = Promise.resolve();
  #problem: string | undefined;

  constructor(options: RecoveryOptions) {
    this.#options = options;
  }

  get warnings(): string[] {
    const isOpen = this.#options.keeper.record.recovery?.isDone === false;
    return isOpen && this.#problem !== undefined ? [`the recovery is tried again: ${this.#problem}`] : [];
  }

  async #plan(): Promise<Planned> {
    const { config, node, keeper } = this.#options;
    if (node.hold !== undefined) {
      throw refuse(node.hold);
    }
    await keeper.askPeers();
    const own = node.status();
    const { record } = keeper;
    const [first] = rulesetsIn(record.recovery?.ruleset);
    const isInEra = first === undefined || (own.ruleset?.version ?? 0) >= first.version;
    const tail = tailOf(own, node.commands.scanned);
    // As in an election: a ruleset is durable if the log goes on to another one.
    const known = isInEra ? rulesetsIn(own.ruleset?.text, ...(tail ?? [])).slice(-2) : [first];
    const sighted = await Promise.all(
      placesOf(record, known).map((place) => (place.id === own.node ? sightedBy(own) : sight(place))),
    );
    const statuses = sighted.flatMap(({ status }) => status ?? []);
    // Another survivor may have applied more.
    const ahead = statuses.reduce(
      (most, each) => ((each.ruleset?.version ?? 0) > (most.ruleset?.version ?? 0) ? each : most),
      own,
    );
    if (isInEra && ahead !== own) {
      throw refuse(`${ahead.node} knows newer rules than ${own.node}: run the command again`);
    }
    const verdict = planEra(
      known,
      sighted.map(({ remnant }) => remnant),
    );
    const hasAll = (ids: readonly string[]): boolean =>
      ids.every((id) => statuses.some((each) => each.node === id));
    if (record.recovery !== undefined && first !== undefined && hasAll(cohortIds(first))) {
      if (!record.recovery.isDone) {
        return { plan: planOf("begun", record.recovery) };
      }
      if (own.ruleset?.version === first.version && statuses.some(leadsWithQuorum)) {
        return { plan: planOf("done", record.recovery) };
      }
    }
    if (verdict.kind === "refused") {
      throw refuse(`${verdict.reason}. Nothing was changed`);
    }
    if (!verdict.survivors.includes(own.node)) {
      throw refuse(`${own.node} has no data: run the command again`);
    }
    const survivors = statuses.filter((each) => verdict.survivors.includes(each.node));
    const archive = await archiveEnd(config, own.systemIdentifier);
    const members = survivors.map(({ node: id, zone, region, host, pgPort, grpcPort, incarnation }) =>
      withLife(
        { id, zone, region, properties: addressProperties(host, pgPort, grpcPort) },
        null,
        incarnation,
      ),
    );
    const terms = [record.recovery?.term ?? 0, typeof archive === "object" ? archive.term : 0];
    const recovery: RecordedRecovery = {
      by: own.node,
      term: nextEra(Math.max(...terms, ...statuses.map(({ promisedTerm }) => promisedTerm))),
      ruleset: formatRuleset(
        rulesetFor("majority", members, nextEra(Math.max(...known.map(({ version }) => version)))),
      ),
      empty: [...verdict.empty],
      lost: [...verdict.lost],
      policy: known[0]?.name ?? "majority",
      isDone: false,
    };
    const knowsRules =
      tail !== undefined && survivors.every((each) => hasNoTail(each) || each.flushedLsn === own.flushedLsn);
    // Before an era has had a leader, its rules prove nothing about the commits before it.
    const byRules =
      !verdict.isLossless || !isInEra ? "some" : knowsRules ? "none" : "none unless they have changed";
    const loss = await lossOf(config, survivors, archive, byRules);
    return {
      plan: { ...planOf("possible", recovery), loss },
      decision: recordAfter(keeper.record, recovery),
    };
  }

  async #begin(lost: readonly string[]): Promise<Plan> {
    const { node, keeper } = this.#options;
    const { plan, decision } = await this.#plan();
    if (decision === undefined) {
      return plan;
    }
    if (plan.lost.toSorted().join() !== lost.toSorted().join()) {
      throw refuse("other nodes answer now than a moment ago: run the command again. Nothing was changed");
    }
    await keeper.adopt(decision);
    node.logger.warn({ lost, loss: plan.loss }, "an operator has given up the quorum: a new era begins");
    this.look();
    return { ...plan, stage: "begun" };
  }

  /** Every second. */
  look(): void {
    const { recovery } = this.#options.keeper.record;
    if (recovery === undefined || recovery.isDone || this.#isWorking) {
      return;
    }
    this.#isWorking = true;
    void this.#step(recovery)
      .catch((error: unknown) => {
        this.#problem = messageOf(error);
        this.#options.node.logger.warn(`the recovery is tried again: ${this.#problem}`);
      })
      .finally(() => {
        this.#isWorking = false;
      });
  }

  async #step(recovery: RecordedRecovery): Promise<void> {
    const { node, keeper, shutOut } = this.#options;
    const [first] = rulesetsIn(recovery.ruleset);
    const status = node.status();
    if (first === undefined || node.hold !== undefined) {
      return;
    }
    if ((status.ruleset?.version ?? 0) < first.version) {
      const hasWon = status.term > recovery.term && status.state === "leader";
      if (recovery.by === status.node && status.postgres === "running" && !hasWon) {
        await shutOut();
        await this.#elect(recovery, first, status);
      }
    } else if (leadsWithQuorum(status)) {
      await keeper.change((stored) => ({
        ...stored,
        record: { ...stored.record, recovery: { ...recovery, isDone: true } },
      }));
    }
  }

  async #elect(recovery: RecordedRecovery, first: Ruleset, own: NodeStatus): Promise<void> {
    const { node, keeper } = this.#options;
    const others = (places: readonly { id: string; grpc: string }[]): string[] =>
      places.flatMap(({ id, grpc }) => (id === own.node ? [] : grpc));
    // They shut the lost machines out, too.
    await Promise.allSettled(
      others(placesOf(keeper.record, [first])).map((address) =>
        manage(address, "refreshRecord", {}, tellTimeoutMs),
      ),
    );
    const session = openSession(own, others(addressesOf([first])), node.logger);
    try {
      const isHeard = () => cohortIds(first).every((id) => session.status(id) !== undefined) || undefined;
      await session.require(`${cohortIds(first).join(", ")} to answer`, isHeard, hearTimeoutMs);
      const reason = `an operator has given up ${[...recovery.lost, ...recovery.empty].join(", ")}`;
      const startedMs = performance.now();
      const outcome = await session.shell.change({
        reason,
        era: first,
        rulesets: [first],
        highestTerm: term(
          Math.max(recovery.term, ...session.statuses().map(({ promisedTerm }) => promisedTerm)),
        ),
        jitter: Math.random(),
      });
      if (outcome.kind === "failed") {
        await sleep(outcome.retryAfterMs);
        throw new Error(outcome.reason);
      }
      const durationMs = Math.round(performance.now() - startedMs);
      const led = `${outcome.leader} leads term ${outcome.term}`;
      await session.record({ kind: "planned", row: "recover", reason, outcome: led, ok: true, durationMs });
    } finally {
      session.close();
    }
  }

  readonly handlers: Pick<OperationHandlers, "planRecovery" | "beginRecovery"> = {
    planRecovery: async () => (await this.#plan()).plan,
    beginRecovery: ({ lost }) => {
      const begun = this.#beginning.then(() => this.#begin(lost));
      this.#beginning = begun.catch(() => undefined);
      return begun;
    },
  };
}
