/**
 * One simulated cluster: machines, orchestrators, clients, and a script of faults; a safety phase, then a liveness
 * phase in which everything heals and a leader must be established and everybody converge.
 */

import {
  term as asTerm,
  type Call,
  type CallResult,
  coordinatorId,
  type NodeId,
  type NodeRequest,
  type Ruleset,
} from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import { Checker, type Disks, InvariantViolation } from "./checker.ts";
import { Clients } from "./clients.ts";
import { Clock } from "./clock.ts";
import { describeMachines, hasConverged } from "./convergence.ts";
import { Faults } from "./faults.ts";
import { History } from "./history.ts";
import { LeadershipDesk } from "./leadership.ts";
import { countUpTo, forkOf, historyOf, type LogRecord } from "./log.ts";
import type { Status } from "./machine-status.ts";
import type { StreamMessage } from "./messages.ts";
import { Network, type NetworkOptions } from "./network.ts";
import type { MachineHost, Volume } from "./node-host.ts";
import { Machine } from "./node-host.ts";
import { Orchestrator, type OrchestratorHost } from "./orchestrator-host.ts";
import { type Disk, defaultTiming } from "./postgres-types.ts";
import { EventQueue } from "./queue.ts";
import { rulesetOf } from "./rulesets.ts";
import { orchestratorNames, type WorldPlan } from "./script.ts";
import { wakeIfAllSleep } from "./sleep.ts";
import { requestOf, resultOf } from "./wire.ts";

export type RunResult = {
  readonly seed: number;
  readonly failure: { readonly invariant: string; readonly message: string; readonly atMs: number } | null;
  readonly events: number;
  readonly elections: number;
  readonly committed: number;
  readonly acknowledged: number;
  readonly reads: number;
  readonly attempts: number;
  /** Hash of everything that was traced: equal for equal runs. */
  readonly traceHash: number;
  readonly trace: readonly string[];
};

/** After the faults end: the time until a leader must lead, all nodes must stream, and the logs must be equal. */
const livenessMs = 20_000;
const livenessAttempts = 40;
const maxEvents = 400_000;

export class World {
  readonly plan: WorldPlan;
  readonly queue = new EventQueue();
  readonly network: Network;
  readonly checker: Checker;
  readonly history = new History();
  readonly leadership: LeadershipDesk = new LeadershipDesk(this);
  readonly machines = new Map<string, Machine>();
  /** Machines that run beside the ones that orchestrators know under the same name, by their addresses. */
  readonly twins = new Map<string, Machine>();
  readonly orchestrators: Orchestrator[] = [];
  readonly trace: string[] = [];
  #hash = 0x811c9dc5;
  #events = 0;
  #connections = 0;
  #attempts = 0;
  healed = false;
  readonly clients: Clients;
  readonly #clocks = new Map<string, Clock>();
  readonly #faults: Faults;
  readonly #backups: Random;
  #keepTrace: boolean;

  constructor(plan: WorldPlan, keepTrace = false, witness = (disks: Disks) => new Checker(disks)) {
    this.plan = plan;
    this.#keepTrace = keepTrace;
    this.#backups = Random.stream(plan.seed, "backups");
    this.network = new Network(this.queue, plan.seed, this.networkOptions());
    this.clients = new Clients(this);
    this.#faults = new Faults(this);
    this.checker = witness({ holders: (record) => this.#holders(record) });
    this.#build();
  }

  networkOptions(): NetworkOptions {
    const { loss, duplicate, stall, stallMs } = this.plan;
    return { loss, duplicate, delayMs: 3, stall, stallMs };
  }

  note(text: string): void {
    const line = `${this.queue.nowMs.toFixed(2)} ${text}`;
    let hash = this.#hash;
    for (let at = 0; at < line.length; at += 1) {
      hash = Math.imul(hash ^ line.charCodeAt(at), 0x01000193);
    }
    this.#hash = hash;
    if (this.#keepTrace) {
      this.trace.push(line);
    }
  }

  #holders(record: LogRecord): Set<NodeId> {
    const holders = new Set<NodeId>();
    for (const machine of [...this.machines.values(), ...this.twins.values()]) {
      for (const disk of machine.disks) {
        if (record.index < disk.flushed && disk.records[record.index] === record) {
          holders.add(machine.id);
        }
      }
    }
    return holders;
  }

  // ---- building

  #build(): void {
    const { plan } = this;
    const founding = plan.nodes
      .filter((member) => plan.founders.includes(member.id))
      .map((member) => ({ ...member, incarnation: `${member.id}.1` }));
    const ruleset = rulesetOf(plan.policy, founding, 1) as Ruleset;
    const begin: LogRecord = { term: 1, lsn: 1, index: 0, prev: null, body: { kind: "begin" } };
    const rules: LogRecord = { term: 1, lsn: 2, index: 1, prev: begin, body: { kind: "ruleset", ruleset } };
    this.checker.elected("bootstrap", 1, []);
    this.checker.appended("bootstrap", "bootstrap", begin);
    this.checker.appended("bootstrap", "bootstrap", rules);
    this.checker.committedUpTo("bootstrap", 1, [begin, rules], 2);
    const host = this.#machineHost();
    for (const member of plan.nodes) {
      const founder = plan.founders.includes(member.id);
      const disk: Disk | null = founder
        ? { records: [begin, rules], flushed: 2, oldest: 0, limit: 2, undo: null }
        : null;
      const promise = founder ? { term: asTerm(1), coordinator: coordinatorId("bootstrap") } : null;
      const incarnation = founder ? `${member.id}.1` : null;
      const kit = { disk, promise, incarnation, clock: this.clock(member.id) };
      this.machines.set(member.id, new Machine(member.id, host, plan.seed, kit));
    }
    const orchestratorHost = this.#orchestratorHost();
    for (const [index, name] of orchestratorNames(plan.orchestrators).entries()) {
      const zone = ["a", "b", "c"][index] ?? "a";
      const orchestrator = new Orchestrator(name, zone, orchestratorHost, plan.seed, this.clock(name));
      orchestrator.automatic = plan.automatic;
      orchestrator.pace = plan.pace;
      this.orchestrators.push(orchestrator);
    }
  }

  /** An old disk in another machine: it knows its cluster, and no orchestrator knows it. */
  switchOnTwin(id: NodeId, volume: Volume): void {
    const address = `${id}_${[...this.twins.values()].filter((twin) => twin.id === id).length + 1}`;
    const twin = new Machine(id, this.#machineHost(), this.plan.seed, { ...volume, address });
    this.twins.set(address, twin);
    this.note(`${address} is switched on with the disk of ${volume.incarnation}`);
    twin.boot();
  }

  /** Each machine's own, from the plan. */
  clock(name: string): Clock {
    const known = this.#clocks.get(name) ?? new Clock(this.plan.clockRates[name] ?? 1);
    this.#clocks.set(name, known);
    return known;
  }

  #machineHost(): MachineHost {
    const { leaseMs, heartbeatMs, replayMs = 0 } = this.plan;
    return {
      queue: this.queue,
      checker: this.checker,
      timing: { ...defaultTiming, leaseMs, heartbeatMs, replayMs },
      newConnection: (from) => {
        this.#connections += 1;
        return `${from}#${this.#connections}`;
      },
      sendStream: (from, to, message) => this.#sendStream(from, to, message),
      status: (from, status) => this.#sendStatus(from, this.leadership.told(from, status)),
      reset: (from) => {
        const id = this.machines.get(from)?.id;
        for (const orchestrator of id === undefined ? [] : this.orchestrators) {
          this.network.datagram(from, orchestrator.name, () => orchestrator.onReset(id as NodeId), false);
        }
      },
      finishWrite: (write, lsnOf) => this.clients.finishWrite(write, lsnOf),
      finishRead: (read, seen) => this.clients.finishRead(read, seen),
      copyOf: (from) => this.#copyOf(from),
      putsAside: (machine, leader) => this.#putsAside(machine, leader),
      trace: (text) => this.note(text),
    };
  }

  #copyOf(from: NodeId): Disk | null {
    const machine = this.machines.get(from);
    const postgres = machine?.postgres;
    if (
      postgres === undefined ||
      postgres === null ||
      postgres.leading === null ||
      !postgres.leading.admits
    ) {
      return null;
    }
    // From the leader, or from a backup that may be old and whose archive ends early.
    const { applied } = postgres;
    const oldest = this.#backups.chance(0.5) ? applied : Math.min(applied, 8);
    const some = this.#backups.chance(0.4) ? 1 + this.#backups.below(oldest) : applied;
    const count = Math.max(some, postgres.disk.oldest);
    const records = postgres.disk.records.slice(0, count);
    return { records, flushed: count, oldest: postgres.disk.oldest, limit: count, undo: null };
  }

  /**
   * Checkpoints remove WAL that no restart needs, even if other nodes still need it. This doesn't happen while a node
   * has no data, or while pending rules may need a node that is away: if that node lacked removed WAL then, only an
   * operator could help.
   */
  #removeLog(keepRecords: number): void {
    const machines = [...this.machines.values()];
    const calm = machines.every(({ startable, postgres }) => startable && !postgres?.leading?.pending);
    for (const { postgres } of calm ? machines : []) {
      if (postgres) {
        postgres.disk.oldest = Math.max(postgres.disk.oldest, postgres.applied - keepRecords);
      }
    }
    this.queue.after(100, () => this.#removeLog(keepRecords));
  }

  /** Only damaged data may be given up, and data whose continuation the leader has removed. */
  #putsAside({ id, disk, unstartable, obeyedTerm }: Machine, leader: NodeId): void {
    const serving = this.machines.get(leader)?.postgres;
    const term = serving?.leading?.term ?? 0;
    if (!serving || term === 0) {
      return;
    }
    if (obeyedTerm > term) {
      const what = `the data of ${id}, which obeys term ${obeyedTerm}, is put aside`;
      this.checker.fail("repair", `${what} for the sake of ${leader}, leader of term ${term}`);
    }
    const { records, oldest } = serving.disk;
    const shared = countUpTo(records, forkOf(historyOf(disk?.records ?? []), historyOf(records)));
    if (unstartable !== "damaged" && (unstartable === "not mounted" || shared >= oldest)) {
      this.checker.fail("repair", `the data of ${id} is put aside, and nothing is wrong with it`);
    }
  }

  #sendStream(from: string, to: string, message: StreamMessage): void {
    const machine = this.machines.get(to) ?? this.twins.get(to);
    this.network.stream(from, to, message.conn, () => machine?.receiveStream(from, message));
  }

  #sendStatus(from: string, status: Status): void {
    const { state, term, promisedTerm, postgres } = status.view;
    this.note(
      `${from} ${postgres} ${state} term ${term} promised ${promisedTerm} flushed ${status.flushedLsn}`,
    );
    const id = this.machines.get(from)?.id;
    if (id === undefined) {
      return;
    }
    for (const orchestrator of this.orchestrators) {
      this.network.datagram(from, orchestrator.name, () => orchestrator.onStatus(id, status), false);
    }
  }

  #orchestratorHost(): OrchestratorHost {
    return {
      queue: this.queue,
      nodes: this.plan.nodes.map((member) => member.id),
      trace: (text) => this.note(text),
      watch: (from) => {
        for (const machine of this.machines.values()) {
          this.network.datagram(from, machine.id, () => machine.pushStatus(), false);
        }
      },
      replacesLeader: (by) => this.replacesLeader(by),
      attemptEnded: () => {
        this.#attempts += 1;
      },
      stop: (node) => {
        // If an operator was delayed until everything healed, there is nothing left to stop.
        if (!this.healed) {
          this.machines.get(node)?.operatorStop();
        }
      },
      repair: (from, node, request, leader) =>
        this.network.datagram(from, node, () => this.machines.get(node)?.repair(request, leader)),
      restart: (node) => this.machines.get(node)?.crashPostgres(),
      call: (from, call, done) => this.#call(from, call, done),
      request: (from, node, request, timeoutMs, done) => this.#request(from, node, request, timeoutMs, done),
    };
  }

  #call(from: string, call: Call, done: (result: CallResult) => void): void {
    let open = true;
    const settle = (result: CallResult): void => {
      if (open) {
        open = false;
        done(result);
      }
    };
    this.queue.after(call.timeoutMs, () => settle({ kind: "unreachable", message: "timed out" }));
    if (call.method === "elect") {
      this.checker.told(call.node, call.term);
    }
    this.#deliver(
      from,
      call.node,
      requestOf(call),
      (answer) => {
        const result = resultOf(call.node, call, answer);
        if (result.kind === "recruited") {
          const machine = this.machines.get(call.node);
          this.checker.recruited(
            machine?.witnessed ?? call.node,
            call.term,
            call.coordinator,
            machine?.promisedTerm ?? 0,
          );
        }
        return () => settle(result);
      },
      () => settle({ kind: "unreachable", message: "connection reset" }),
    );
  }

  #request(
    from: string,
    node: NodeId,
    request: NodeRequest,
    timeoutMs: number,
    done: (ok: boolean, lsn: number) => void,
  ): void {
    let open = true;
    const settle = (ok: boolean, lsn: number): void => {
      if (open) {
        open = false;
        done(ok, lsn);
      }
    };
    this.queue.after(timeoutMs, () => settle(false, 0));
    this.#deliver(
      from,
      node,
      request,
      (answer) => () => {
        settle(answer.kind === "done", answer.kind === "done" ? Number(answer.lsn ?? 0n) : 0);
      },
      () => settle(false, 0),
    );
  }

  #deliver(
    from: string,
    node: NodeId,
    request: NodeRequest,
    answered: (answer: Parameters<Parameters<Machine["request"]>[1]>[0]) => () => void,
    reset: () => void,
  ): void {
    this.network.datagram(from, node, () => {
      const machine = this.machines.get(node);
      if (machine === undefined || !machine.up) {
        return;
      }
      if (!machine.sidecarUp) {
        this.network.datagram(node, from, reset, false);
        return;
      }
      machine.request(request, (answer) => this.network.datagram(node, from, answered(answer)));
    });
  }

  // ---- running

  run(): RunResult {
    let failure: RunResult["failure"] = null;
    try {
      this.#start();
      this.#runUntil(this.plan.safetyMs);
      this.#heal();
      this.#converge();
      this.checkHistory();
    } catch (error) {
      const atMs = this.queue.nowMs;
      if (error instanceof InvariantViolation) {
        failure = { invariant: error.invariant, message: error.message, atMs };
      } else if (error instanceof Error) {
        failure = { invariant: "crash", message: error.stack ?? error.message, atMs };
      } else {
        throw error;
      }
      this.note(`FAILED ${failure.message}`);
    }
    return {
      seed: this.plan.seed,
      failure,
      events: this.#events,
      elections: this.checker.elections - 1,
      committed: this.checker.committed.length,
      acknowledged: this.history.acknowledged,
      reads: this.history.reads,
      attempts: this.#attempts,
      traceHash: this.#hash >>> 0,
      trace: this.trace,
    };
  }

  /** The failure table of this orchestrator begins a leader change. */
  protected replacesLeader(_by: string): void {}

  protected checkHistory(): void {
    this.history.check(this.checker.committed);
  }

  #start(): void {
    for (const machine of this.machines.values()) {
      machine.boot();
    }
    for (const orchestrator of this.orchestrators) {
      orchestrator.start();
    }
    if (!this.plan.automatic) {
      this.queue.at(120, () => this.orchestrators[0]?.begin("first leader"));
    }
    this.clients.start();
    this.leadership.look();
    if (this.plan.keepRecords !== undefined) {
      this.#removeLog(this.plan.keepRecords);
    }
    for (const { atMs, action } of this.plan.steps) {
      this.queue.at(atMs, () => {
        if (!this.healed) {
          this.#faults.perform(action);
        }
      });
    }
  }

  #runUntil(untilMs: number): void {
    while (this.queue.step(untilMs)) {
      this.#events += 1;
      if (this.#events > maxEvents) {
        throw new InvariantViolation("I8", `more than ${maxEvents} events`);
      }
    }
  }

  #heal(): void {
    this.note("=== healed");
    this.healed = true;
    this.network.heal();
    this.network.options = { loss: 0, duplicate: 0, delayMs: 3, stall: 0, stallMs: 0 };
    for (const machine of [...this.machines.values(), ...this.twins.values()]) {
      machine.thaw();
      machine.healDisk();
      machine.boot();
      machine.operatorStart();
    }
    for (const orchestrator of this.orchestrators) {
      orchestrator.thaw();
      orchestrator.start();
      orchestrator.calm();
    }
    this.#attempts = 0;
  }

  /** I8 and I9: a leader within bounded time and attempts, every node equal to it, without an operator. */
  #converge(): void {
    const deadlineMs = this.queue.nowMs + livenessMs;
    const before = this.history.acknowledged;
    for (;;) {
      this.#runUntil(Math.min(this.queue.nowMs + 50, deadlineMs));
      wakeIfAllSleep([...this.machines.values()]);
      if (this.history.acknowledged > before && hasConverged(this.machines, this.leader())) {
        return;
      }
      if (this.#attempts > livenessAttempts) {
        throw new InvariantViolation("I8", `no leader after ${this.#attempts} attempts`);
      }
      if (this.queue.nowMs >= deadlineMs) {
        throw new InvariantViolation(
          this.leader() === null ? "I8" : "I9",
          `not converged: ${describeMachines(this.machines, this.leader())}`,
        );
      }
    }
  }

  /** The newest of those that admit clients. */
  leader(): Machine | null {
    const leaders = [...this.machines.values()].filter(
      (machine) => machine.postgres?.leading?.admits === true,
    );
    leaders.sort((a, b) => (b.postgres?.leading?.term ?? 0) - (a.postgres?.leading?.term ?? 0));
    return leaders[0] ?? null;
  }
}
