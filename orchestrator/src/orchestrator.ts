/**
 * One orchestrator, which observes, decides and acts at each event. The watcher provides the observation, and the
 * core's failure table the decisions. An action is either a leader change, by the core's coordinator, or the repair
 * of one node. Orchestrators share no state, because the term decides between them.
 */
import { type Logger, messageOf, ProcessorWait, RecentPeak } from "@quorate/common";
import {
  builtInPolicies,
  type CoordinatorId,
  type CoordinatorOptions,
  type Decision,
  type DetectorOptions,
  type DetectorState,
  defaultCoordinatorOptions,
  defaultDetectorOptions,
  detect,
  formatPosition,
  initialDetector,
  leaderOf,
  type NodeId,
  type Observation,
  type Outcome,
  type Policy,
  seenBefore,
  strainMs,
  type Term,
} from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { addressesOf } from "@quorate/proto/coordination/addresses.ts";
import {
  type CohortEvent,
  CohortWatcher,
  type WatcherOptions,
} from "@quorate/proto/coordination/cohort-watcher.ts";
import {
  type CallRecord,
  CoordinatorShell,
  type NodeDirectory,
} from "@quorate/proto/coordination/coordinator-shell.ts";
import { AuditTrail, inputsOf, occasionOf } from "@quorate/proto/coordination/events.ts";
import { look, type Memory, noMemory } from "@quorate/proto/coordination/observe.ts";
import { withReasons } from "./no-leader.ts";
import { type Repair, type RepairResult, repair } from "./repairs.ts";

/** Metrics and /status listen here. The orchestrator needs no answer. */
export type Listener = {
  readonly call: (record: CallRecord) => void;
  readonly change: (outcome: Outcome, durationMs: number) => void;
  readonly repair: (node: NodeId, action: string, ok: boolean) => void;
  readonly decisions: (decisions: readonly Decision[]) => void;
};

export type OrchestratorOptions = {
  readonly id: CoordinatorId;
  /** This is the name that people see: the id without the part that makes it unique. */
  readonly name?: string;
  readonly zone: string;
  /** How many orchestrators of its zone act before it. */
  readonly turn?: number;
  readonly addresses: readonly string[];
  readonly log: Logger;
  readonly listener?: Listener;
  readonly detector?: DetectorOptions;
  readonly coordinator?: CoordinatorOptions;
  /** These are the policies that rulesets may name. The default is the built-in ones. */
  readonly policies?: readonly Policy[];
  readonly silenceMs?: number;
  readonly connect?: WatcherOptions["connect"];
  readonly nowMs?: () => number;
  /** Returns a number in [0, 1). */
  readonly random?: () => number;
};

type Busy = {
  readonly untilMs: number;
  /** How often in a row a repair failed, or changed nothing. */
  readonly failures: number;
  /** This is the reason for the last repair, and its result. */
  readonly last?: string;
};

/** After a repair has been answered, the node is left alone this long, so that its own status can show the result. */
const repairSettleMs = 150;
const sleepSettleMs = 20;
const maxRepairPauseMs = 5_000;
/**
 * A healthy node sends its heartbeat at this interval. A lost leader is noticed sooner, because its followers report
 * it.
 */
const idleMs = 3_000;
/** A quarter of the distance within which the failure table takes positions for the same. Elections ask for exact ones. */
const progressBytes = 2 ** 20;
/** Running transactions get this long before a leader change that isn't urgent. New ones wait meanwhile. */
const drainMs = 2_000;
const neverMs = Number.POSITIVE_INFINITY;

/** Returns the pause after `failures` repairs of one node in a row that failed or changed nothing. */
export function repairPauseMs(failures: number): number {
  return failures === 0 ? repairSettleMs : Math.min(maxRepairPauseMs, 100 * 2 ** Math.min(failures, 10));
}

export class Orchestrator {
  readonly #options: OrchestratorOptions;
  readonly #nowMs: () => number;
  readonly #random: () => number;
  readonly #watcher: CohortWatcher;
  readonly #shell: CoordinatorShell;
  readonly #busy = new Map<NodeId, Busy>();
  readonly #audit: AuditTrail;
  readonly #told = new Map<string, string>();
  readonly #processor = new ProcessorWait();
  /** Measures the first promise of each attempt, which takes a round trip and a flush. */
  readonly #promises = { peak: new RecentPeak(), term: 0 };
  #memory: Memory = noMemory;
  #detector: DetectorState = initialDetector;
  #observation: Observation | undefined;
  #decisions: readonly Decision[] = [];
  #timer: NodeJS.Timeout | undefined;
  #notBeforeMs = 0;
  /** This is the term of our last failed attempt. A promise to it doesn't mean that another coordinator is at work. */
  #endedTerm: Term | undefined;
  #failure = "";
  /** The leader of this term was asked to drain; the change may begin at this time. */
  #hasSeenLeader = false;
  #drain: { readonly term: Term; readonly overAtMs: number } | undefined;
  #stopped = false;

  constructor(options: OrchestratorOptions) {
    this.#options = options;
    this.#nowMs = options.nowMs ?? (() => performance.now());
    this.#random = options.random ?? Math.random;
    this.#watcher = new CohortWatcher({
      watcher: options.id,
      idleMs,
      progressBytes,
      silenceMs: options.silenceMs,
      ...(options.connect && { connect: options.connect }),
      nowMs: this.#nowMs,
      onEvent: (event) => this.#onEvent(event),
    });
    this.#audit = new AuditTrail({
      by: options.name ?? options.id,
      coordinator: options.id,
      nodes: () => this.#connected(),
      client: (node) => this.#watcher.client(node),
    });
    this.#shell = new CoordinatorShell({
      id: options.id,
      directory: this.directory,
      log: options.log,
      nowMs: this.#nowMs,
      options: options.coordinator ?? defaultCoordinatorOptions,
      onCall: (record) => this.#onCall(record),
    });
  }

  start(): void {
    for (const address of this.#options.addresses) {
      this.#watcher.add(address);
    }
  }

  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
    this.#shell.abandon("the orchestrator stops");
    this.#watcher.close();
  }

  #onCall(record: CallRecord): void {
    if (record.result.kind === "recruited" && record.call.term > this.#promises.term) {
      this.#promises.term = record.call.term;
      this.#promises.peak.note(record.durationMs);
    }
    this.#options.listener?.call(record);
  }

  #strainMs(observation: Observation): number {
    const { mostStrainMs } = this.#options.detector ?? defaultDetectorOptions;
    return strainMs(observation, mostStrainMs);
  }

  #connected(): NodeId[] {
    const nodes = [...(this.#observation?.nodes.values() ?? [])];
    return nodes.filter(({ link }) => link === "connected").map(({ id }) => id);
  }

  get observation(): Observation | undefined {
    return this.#observation;
  }

  get decisions(): readonly Decision[] {
    return this.#decisions;
  }

  /** Returns the statuses of the nodes that answer. */
  get statuses(): NodeStatus[] {
    return this.#watcher.views().flatMap(({ reachable, status }) => (reachable && status) || []);
  }

  get directory(): NodeDirectory {
    return {
      client: (node) => this.#watcher.client(node),
      endpoint: (node) => {
        const status = this.#watcher.view(node)?.status;
        if (status !== undefined) {
          return { host: status.host, port: status.pgPort };
        }
        const known = addressesOf(this.#observation?.rulesets ?? []).find(({ id }) => id === node);
        return known === undefined ? undefined : { host: known.host, port: known.port };
      },
    };
  }

  #onEvent(event: CohortEvent): void {
    if (this.#stopped) {
      return;
    }
    const { log } = this.#options;
    const { address, status } = event.view;
    if (event.kind === "unreachable") {
      const node = status?.node ?? address;
      log.warn({ node, why: event.end.reason, detail: event.end.message }, `lost ${node}`);
    } else if (status !== undefined) {
      this.#tellTransition(event.previous, status);
      this.#shell.heard(status);
    }
    this.#consider();
  }

  /** Logs a node's status only if its state or its term has changed. */
  #tellTransition(
    previous: CohortEvent["view"]["status"],
    status: NonNullable<CohortEvent["view"]["status"]>,
  ): void {
    const { node, postgres, state, term, promisedTerm, position } = status;
    const now = `${postgres}${state === null ? "" : ` ${state}`}`;
    const before =
      previous === undefined
        ? ""
        : `${previous.postgres}${previous.state === null ? "" : ` ${previous.state}`}`;
    if (now === before && previous?.term === term) {
      return;
    }
    const at = position === null ? {} : { position: formatPosition(position) };
    const why = status.lastExit !== null && postgres !== "running" ? { lastExit: status.lastExit } : {};
    this.#options.log.info({ node, term, promisedTerm, ...at, ...why }, `${node} is ${now}`);
  }

  /** Observes and decides. Then it acts on what is due now, and sets a timer for what is due later. */
  #consider(): void {
    if (this.#stopped) {
      return;
    }
    const nowMs = this.#nowMs();
    this.#forgetBusy(nowMs);
    const seen = look(this.#memory, {
      nowMs,
      watched: this.#watcher.views(),
      zone: this.#options.zone,
      turn: this.#options.turn,
      busy: new Set([...this.#busy].filter(([, { untilMs }]) => untilMs > nowMs).map(([node]) => node)),
      endedTerm: this.#endedTerm,
      ownDelays: { processorMs: this.#processor.peakMs(), diskMs: this.#promises.peak.note(0) },
    });
    this.#memory = seen.memory;
    this.#observation = seen.observation;
    this.#hasSeenLeader ||= [...seen.observation.nodes.values()].some(({ view }) => view?.state === "leader");
    for (const text of seen.unreadable) {
      this.#tell("unreadable", text, "a node reports a ruleset that can't be read");
    }
    for (const { id, grpc } of addressesOf(seen.observation.rulesets)) {
      this.#watcher.add(grpc, id);
    }
    const { state, decisions } = detect(
      this.#detector,
      seen.observation,
      this.#options.detector ?? defaultDetectorOptions,
    );
    this.#detector = state;
    this.#decisions = withReasons(decisions, seen.observation, this.#failure);
    this.#options.listener?.decisions(decisions);
    const wakeAtMs = decisions.map((decision) => this.#act(decision, seen.observation, nowMs));
    for (const { untilMs } of this.#busy.values()) {
      if (untilMs > nowMs) {
        wakeAtMs.push(untilMs);
      }
    }
    this.#wakeAt(Math.min(...wakeAtMs), nowMs);
  }

  #forgetBusy(nowMs: number): void {
    for (const [node, { untilMs }] of this.#busy) {
      // It is remembered for a while longer than it blocks, so that the pauses grow.
      if (untilMs !== neverMs && untilMs + maxRepairPauseMs <= nowMs) {
        this.#busy.delete(node);
      }
    }
  }

  #wakeAt(atMs: number, nowMs: number): void {
    clearTimeout(this.#timer);
    if (atMs === neverMs) {
      return;
    }
    this.#timer = setTimeout(() => this.#consider(), Math.max(1, Math.ceil(atMs - nowMs)));
  }

  /** Returns when to look again. */
  #act(decision: Decision, observation: Observation, nowMs: number): number {
    switch (decision.kind) {
      case "nothing":
        if (decision.row === "leader_lacks_members" || decision.row === "leader_heard") {
          this.#tell(decision.row, decision.reason, decision.reason);
        } else if (decision.row === "leader_well") {
          for (const row of [
            "leader_lacks_members",
            "leader_heard",
            "change_impossible",
            "failover_paused",
          ]) {
            this.#told.delete(row);
          }
        }
        return neverMs;
      case "waitUntil":
        if (decision.row === "change_impossible" || decision.row === "failover_paused") {
          this.#tell(decision.row, decision.reason, decision.reason);
        }
        return decision.atMs;
      case "changeLeader":
        if (this.#shell.busy) {
          return neverMs;
        }
        if (nowMs < this.#notBeforeMs) {
          return this.#notBeforeMs;
        }
        if (decision.drains === true && nowMs < this.#drainedAtMs(observation, nowMs)) {
          return this.#drainedAtMs(observation, nowMs);
        }
        void this.#changeLeader(decision, observation);
        return neverMs;
      case "repair":
        void this.#repair(decision, observation);
        return neverMs;
    }
  }

  /**
   * Asks the leader to drain, once in a term, and returns when the change may begin. Nothing is awaited, so that a
   * leader that fails meanwhile is replaced at once.
   */
  #drainedAtMs(observation: Observation, nowMs: number): number {
    const leader = leaderOf(observation);
    if (leader === null) {
      return nowMs;
    }
    const { id, term } = leader;
    if (this.#drain?.term === term) {
      return this.#drain.overAtMs;
    }
    // All orchestrators get their answer at the same moment, so they are staggered again.
    const staggerMs = observation.rank * (this.#options.detector ?? defaultDetectorOptions).staggerMs;
    this.#drain = { term, overAtMs: nowMs + drainMs + staggerMs };
    void this.#watcher
      .client(id)
      ?.quiesce({ term, on: true, timeoutMs: 2 * drainMs })
      .then((reply) => {
        if (reply.ok && this.#drain?.term === term) {
          this.#drain = { term, overAtMs: Math.min(this.#drain.overAtMs, this.#nowMs() + staggerMs) };
          this.#consider();
        }
      })
      .catch(() => undefined);
    return this.#drain.overAtMs;
  }

  /** Logs a warning once for each text. A duration that grows doesn't make the text a new one. */
  #tell(topic: string, text: string, message: string): void {
    const news = text.replaceAll(/\d+ m?s\b/g, "");
    if (this.#told.get(topic) === news) {
      return;
    }
    this.#told.set(topic, news);
    this.#options.log.warn({ topic }, message);
  }

  async #changeLeader(
    decision: Decision & { kind: "changeLeader" },
    observation: Observation,
  ): Promise<void> {
    const { log, listener } = this.#options;
    const startedMs = this.#nowMs();
    const occasion = occasionOf(observation, this.#hasSeenLeader);
    log.info({ row: decision.row, rank: observation.rank }, `changing the leader: ${decision.reason}`);
    const outcome = await this.#shell.change({
      reason: decision.reason,
      ...(decision.candidate === undefined ? {} : { candidate: decision.candidate }),
      ...seenBefore(observation),
      strainMs: this.#strainMs(observation),
      jitter: this.#random(),
    });
    const durationMs = Math.round(this.#nowMs() - startedMs);
    listener?.change(outcome, durationMs);
    this.#record({
      kind: "leader_change",
      row: decision.row,
      reason: decision.reason,
      outcome:
        outcome.kind === "established" ? `${outcome.leader} leads term ${outcome.term}` : outcome.reason,
      ok: outcome.kind === "established",
      durationMs,
      term: outcome.term,
      ...occasion,
      inputs: inputsOf(observation),
    });
    if (outcome.kind === "established") {
      const { term, leader } = outcome;
      log.info({ term, leader, durationMs }, `${leader} leads term ${term}`);
    } else {
      const { term, retryAfterMs, reason } = outcome;
      log.warn({ term, durationMs, retryAfterMs }, `term ${term} failed: ${reason}`);
      this.#notBeforeMs = this.#nowMs() + retryAfterMs;
      this.#endedTerm = term;
      this.#failure = reason;
    }
    this.#consider();
  }

  async #repair(decision: Repair, observation: Observation): Promise<void> {
    const { node, action, reason, row } = decision;
    const { failures = 0, last } = this.#busy.get(node) ?? {};
    const { log, listener, policies = builtInPolicies } = this.#options;
    this.#busy.set(node, { untilMs: neverMs, failures });
    const startedMs = this.#nowMs();
    const tools = {
      directory: this.directory,
      coordinator: this.#options.id,
      changeLeader: (_from: NodeId, to: NodeId, why: string) => this.#handOver(to, why),
    };
    const { did, problem } = await repair(decision, observation, policies, tools).catch(
      (error: unknown): RepairResult => ({ did: undefined, problem: messageOf(error) }),
    );
    const durationMs = Math.round(this.#nowMs() - startedMs);
    const ok = problem === undefined;
    const fields = { node, durationMs, action, row };
    if (action === "suspend" || action === "wake") {
      // Suspending and waking are no faults, so they get no event. A refusal means that the node has moved on. No
      // pause may delay the next step of a wake.
      log.debug({ ...fields, problem }, `${did}: ${reason}`);
      const failed = ok ? 0 : failures + 1;
      this.#busy.set(node, {
        untilMs: this.#nowMs() + (ok ? sleepSettleMs : repairPauseMs(failed)),
        failures: failed,
      });
      return this.#consider();
    }
    const result = `${row}: ${reason}: ${problem ?? did}`;
    // A repair that is repeated for the same reason evidently doesn't help. It is tried more and more rarely, and
    // logged once.
    const again = did !== undefined && result === last;
    if (did !== undefined || !ok) {
      listener?.repair(node, action, ok);
    }
    if (!ok) {
      log.warn({ ...fields, problem }, `could not repair ${node}: ${reason}`);
    } else if (did !== undefined && !again) {
      log.info(fields, `${did}: ${reason}`);
    }
    if (!again && (did !== undefined || (!ok && failures === 0))) {
      this.#record({
        kind: "repair",
        row,
        reason,
        outcome: problem ?? did ?? "",
        ok,
        durationMs,
        node,
        inputs: inputsOf(observation),
      });
    }
    const now = ok && !again ? 0 : failures + 1;
    this.#busy.set(node, { untilMs: this.#nowMs() + repairPauseMs(now), failures: now, last: result });
    this.#consider();
  }

  /** Sends the event to every node that can be reached, without waiting for the answers. */
  #record(event: Parameters<AuditTrail["record"]>[0]): void {
    void this.#audit.record(event).then((count) => {
      if (count === 0) {
        this.#options.log.warn({ event }, "no node has stored this event");
      }
    });
  }

  /** Makes an ordinary leader change to this node, because a repair needs that. */
  async #handOver(to: NodeId, reason: string): Promise<string | undefined> {
    const observation = this.#observation;
    if (observation === undefined || this.#shell.busy) {
      return "a leader change is already running";
    }
    const outcome = await this.#shell.change({
      reason,
      candidate: to,
      ...seenBefore(observation),
      strainMs: this.#strainMs(observation),
      jitter: this.#random(),
    });
    return outcome.kind === "established" ? undefined : outcome.reason;
  }
}
