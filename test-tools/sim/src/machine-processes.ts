/** One machine: its disk and its processes, how they start, freeze, end and lose what was not written. */

import {
  term as asTerm,
  type ControlResult,
  type Era,
  type Following,
  initialNode,
  type NodeAnswer,
  type NodeEvent,
  type NodeId,
  type NodeState,
  noTerm,
  type Promised,
  type Ruleset,
  type SleepMark,
  sleepOf,
} from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import type { Checker } from "./checker.ts";
import { Clock } from "./clock.ts";
import { Freezer } from "./freezer.ts";
import type { Status } from "./machine-status.ts";
import type { StreamMessage } from "./messages.ts";
import { Postgres } from "./postgres.ts";
import type { Disk, Seen, Timing } from "./postgres-types.ts";
import type { EventQueue } from "./queue.ts";

export type MachineHost = {
  readonly queue: EventQueue;
  readonly checker: Checker;
  readonly timing: Timing;
  /** `from` is a machine's address, here and below: the node's name, unless two machines say that they are one. */
  readonly sendStream: (from: string, to: string, message: StreamMessage) => void;
  readonly newConnection: (from: string) => string;
  readonly status: (from: string, status: Status) => void;
  readonly reset: (from: string) => void;
  readonly finishWrite: (write: number, lsnOf: number | null) => void;
  readonly finishRead: (read: number, seen: Seen | null) => void;
  /** A consistent copy of that node's log up to its commit LSN, if it can be copied now. */
  readonly copyOf: (from: NodeId) => Disk | null;
  /** A repair for the sake of that leader takes a node's data away: was it needed? */
  readonly putsAside: (machine: MachineProcesses, leader: NodeId) => void;
  readonly trace: (text: string) => void;
};

/** All that a node remembers: the data, and what its sidecar keeps beside it. */
export type Volume = {
  readonly disk: Disk | null;
  readonly promise: Promised | null;
  readonly incarnation: string | null;
  readonly admitted?: boolean;
  readonly following?: Following | null;
  /** For the witness: set apart from another disk that says it is the same life. */
  readonly forged?: string;
};

export type MachineKit = Volume & {
  readonly clock?: Clock;
  /** Absent: the node's name. */
  readonly address?: string;
};

/** Its log isn't there for now; or its data is damaged for good. */
export type Unstartable = "not mounted" | "damaged";

/** However slow a disk is, it is not stuck for good. */
export const maxSlowWriteMs = 600;

export type ReplyPath = (answer: NodeAnswer) => void;

export abstract class MachineProcesses {
  readonly id: NodeId;
  readonly address: string;
  protected readonly host: MachineHost;
  protected readonly random: Random;
  disk: Disk | null;
  /** state/promise.json */
  promise: Promised | null;
  /** state/incarnation: which life of this node the data directory is. */
  incarnation: string | null;
  /** The same file: whether this life counts. */
  protected admitted = true;
  protected forged = "";
  /** state/record.json */
  era: Era | undefined;
  /** state/node.json */
  protected following: Following | null = null;
  protected mark: SleepMark | null = null;
  /** The same on disk, a little later. */
  protected keptMark: SleepMark | null = null;
  readonly clock: Clock;
  protected lives = 1;
  protected diskFactor = 1;
  protected slowRound = 0;
  protected appliedRuleset: Ruleset | null = null;
  protected toldFresh = false;
  postgres: Postgres | null = null;
  protected postgresRun = 0;
  protected readonly postgresFreezer: Freezer;
  protected core: NodeState | null = null;
  protected sidecarRun = 0;
  protected readonly sidecarFreezer: Freezer;
  protected machineUp = true;
  protected paths = new Map<string, ReplyPath>();
  protected requests = 0;
  protected persistAtMs = 0;
  protected controlAtMs = 0;
  protected persisting: Promised[] = [];
  /** Until then no promise can be written: the disk is full. */
  protected fullUntilMs = 0;
  protected controls = new Set<string>();
  /** The sidecar talks to its Postgres: an adopted one has to be reached first. */
  protected attached = true;
  /** Commands that wait for that. */
  protected unsent: (() => void)[] = [];
  protected ledTerm = noTerm;
  protected cloning = false;
  protected statusPlanned = false;
  protected seq = 0;
  operatorStopped = false;
  /** Why no Postgres can be started from the data that is there. */
  unstartable: Unstartable | null = null;

  constructor(id: NodeId, host: MachineHost, seed: number, kit: MachineKit) {
    this.id = id;
    this.address = kit.address ?? id;
    this.host = host;
    this.random = Random.stream(seed, `machine ${this.address}`);
    this.disk = kit.disk;
    this.promise = kit.promise;
    this.incarnation = kit.incarnation;
    this.admitted = kit.admitted ?? true;
    this.forged = kit.forged ?? "";
    this.following = kit.following ?? null;
    this.clock = kit.clock ?? new Clock(1);
    this.postgresFreezer = new Freezer(host.queue);
    this.sidecarFreezer = new Freezer(host.queue);
  }

  boot(): void {
    this.machineUp = true;
    this.startSidecar();
  }

  get sidecarUp(): boolean {
    return this.core !== null;
  }

  /** A ruleset was asked for here, and has perhaps not reached Postgres yet. */
  get changesRules(): boolean {
    return [...(this.core?.operations.values() ?? [])].some(
      ({ request }) => request.kind === "changeRuleset",
    );
  }

  /** As it says itself. */
  get life(): string {
    return this.incarnation ?? this.id;
  }

  /** A copy of a disk, or an older state of it, has forgotten promises of the life that it says it is. */
  get witnessed(): string {
    return `${this.life}${this.forged}`;
  }

  /** On its disk. */
  get promisedTerm(): number {
    return this.promise?.term ?? 0;
  }

  /** What the node obeys, on its disk or not yet. */
  get obeyedTerm(): number {
    return (this.core?.promise ?? this.promise)?.term ?? 0;
  }

  get sleep(): SleepMark["phase"] | undefined {
    return sleepOf(this.mark, asTerm(this.obeyedTerm));
  }

  // ---- processes

  protected afterPostgres(run: number, delayMs: number, action: () => void): void {
    this.host.queue.after(this.clock.worldDelayMs(delayMs), () => this.inPostgres(run, action));
  }

  protected inPostgres(run: number, action: () => void): void {
    if (this.postgresRun === run && this.postgres !== null) {
      this.postgresFreezer.run(() => {
        if (this.postgresRun === run && this.postgres !== null) {
          action();
        }
      });
    }
  }

  protected afterSidecar(delayMs: number, action: () => void): void {
    const run = this.sidecarRun;
    this.host.queue.after(this.clock.worldDelayMs(delayMs), () => this.inSidecar(run, action));
  }

  protected inSidecar(run: number, action: () => void): void {
    if (this.sidecarRun === run && this.core !== null) {
      this.sidecarFreezer.run(() => {
        if (this.sidecarRun === run && this.core !== null) {
          action();
        }
      });
    }
  }

  freezePostgres(ms: number): void {
    if (this.postgres !== null) {
      this.postgresFreezer.freeze(ms);
    }
  }

  freezeSidecar(ms: number): void {
    if (this.core !== null) {
      this.sidecarFreezer.freeze(ms);
    }
  }

  /** As when a virtual machine is paused: afterwards its clock knows nothing of it. */
  pause(ms: number): void {
    this.clock.stand(ms);
    this.freezePostgres(ms);
    this.freezeSidecar(ms);
  }

  thaw(): void {
    this.postgresFreezer.thaw();
    this.sidecarFreezer.thaw();
  }

  startSidecar(): void {
    if (this.core !== null || !this.machineUp) {
      return;
    }
    this.sidecarRun += 1;
    this.host.checker.promiseRead(this.witnessed, this.promisedTerm);
    this.mark = this.keptMark;
    const running = this.postgres !== null;
    const { promise, incarnation, admitted, following, era } = this;
    this.core = initialNode(
      this.id,
      { promise, incarnation, admitted, following, era },
      running ? "starting" : this.disk === null ? "absent" : "stopped",
    );
    this.toldFresh = false;
    this.appliedRuleset = null;
    this.paths.clear();
    this.controls.clear();
    this.persisting = [];
    if (running) {
      this.adopt();
    } else {
      this.startPostgresSoon();
    }
    this.stopIfSuspended();
    this.heartbeat();
  }

  protected stopIfSuspended(): void {
    if (this.sleep === "suspended") {
      this.afterSidecar(this.random.between(1, 80), () => this.sleep === "suspended" && this.crashPostgres());
    }
  }

  protected heartbeat(): void {
    this.pushStatus();
    this.afterSidecar(400, () => this.heartbeat());
  }

  crashSidecar(powerCut = false): void {
    if (this.core === null) {
      return;
    }
    this.core = null;
    this.sidecarRun += 1;
    this.sidecarFreezer.clear();
    this.cloning = false;
    this.unsent = [];
    // A promise on its way to the disk may have arrived there or not.
    const [writing] = this.persisting;
    if (writing !== undefined && this.random.chance(0.5)) {
      this.promise = writing;
    }
    this.persisting = [];
    if (!powerCut) {
      this.host.reset(this.address);
    }
  }

  protected startPostgresSoon(): void {
    this.afterSidecar(this.random.between(5, 60), () => {
      if (this.postgres === null && this.disk !== null && !this.operatorStopped && !this.cloning) {
        this.startPostgres();
      }
    });
  }

  protected startPostgres(): void {
    const { disk } = this;
    if (disk === null || this.postgres !== null || this.sleep === "suspended") {
      return;
    }
    if (this.unstartable !== null) {
      this.feed({ kind: "postgres", state: "failed" });
      this.pushStatus();
      this.afterSidecar(200, () => this.startPostgresSoon());
      return;
    }
    this.postgresRun += 1;
    this.toldFresh = false;
    const run = this.postgresRun;
    const { checker, timing, queue } = this.host;
    this.postgres = new Postgres(
      {
        id: this.id,
        life: this.life,
        witnessed: this.witnessed,
        checker,
        random: this.random,
        timing,
        nowMs: () => this.clock.monotonicMs(queue.nowMs),
        wallMs: () => this.clock.wallMs(queue.nowMs),
        trueMs: () => queue.nowMs,
        slowed: (writeMs) => Math.max(writeMs, Math.min(maxSlowWriteMs, writeMs * this.diskFactor)),
        after: (delayMs, action) => this.afterPostgres(run, delayMs, action),
        send: (to, message) => this.host.sendStream(this.address, to, message),
        newConnection: () => this.host.newConnection(this.address),
        respond: (requestId, result) => this.controlled(requestId, result),
        changed: () => {
          this.tellApplied();
          this.pushStatus();
        },
        finishWrite: this.host.finishWrite,
        finishRead: this.host.finishRead,
      },
      disk,
    );
    this.feed({ kind: "postgres", state: "running" });
    this.attach();
  }

  /** Until its control socket answers, the sidecar knows only that this Postgres is there: it may lead as before. */
  protected adopt(): void {
    const run = this.postgresRun;
    this.attached = false;
    this.afterSidecar(
      this.random.chance(0.8) ? this.random.between(0.1, 5) : this.random.between(5, 200),
      () => {
        if (this.postgresRun === run && this.postgres !== null) {
          this.attach();
          this.feed({ kind: "postgres", state: "running" });
          this.pushStatus();
        }
      },
    );
  }

  protected attach(): void {
    const { postgres } = this;
    this.attached = true;
    if (postgres !== null) {
      const { state, term } = postgres.view();
      this.tellApplied();
      this.feed({ kind: "attached", fenceTerm: asTerm(postgres.fenceTerm), state, term });
    }
    for (const send of this.unsent.splice(0)) {
      send();
    }
  }

  crashPostgres(powerCut = false): void {
    const { postgres, disk } = this;
    if (postgres === null || disk === null) {
      return;
    }
    this.host.trace(`${this.id} Postgres ends${powerCut ? " (power cut)" : ""}`);
    if (postgres.leading !== null) {
      this.ledTerm = asTerm(postgres.leading.term);
    }
    this.endWrites(postgres);
    this.postgres = null;
    this.postgresRun += 1;
    this.postgresFreezer.clear();
    if (disk.undo !== null && this.random.chance(0.5)) {
      disk.records = disk.undo.records;
      disk.flushed = disk.undo.flushed;
    }
    disk.undo = null;
    if (powerCut) {
      disk.records.length = disk.flushed + this.random.below(disk.records.length - disk.flushed + 1);
    }
    // What the file system holds is on disk once crash recovery has synced it.
    disk.flushed = disk.records.length;
    disk.limit = Math.min(disk.limit, disk.records.length);
    if (!powerCut) {
      for (const follower of postgres.followers) {
        this.host.sendStream(this.address, follower.address, { kind: "closed", conn: follower.conn });
      }
    }
    this.unsent = [];
    this.feed({ kind: "postgres", state: "crashed" });
    for (const requestId of [...this.controls]) {
      this.controls.delete(requestId);
      this.feed({
        kind: "controlled",
        requestId,
        result: { ok: false, code: "postgres_down", message: "Postgres ended" },
      });
    }
    this.pushStatus();
    if (this.core !== null) {
      this.startPostgresSoon();
    }
  }

  protected endWrites(postgres: Postgres): void {
    for (const { write } of postgres.leading?.writes ?? []) {
      this.host.finishWrite(write, null);
    }
    for (const { answer } of postgres.leading?.reads ?? []) {
      answer(null);
    }
    postgres.endReads();
  }

  powerCut(): void {
    this.machineUp = false;
    this.crashSidecar(true);
    this.crashPostgres(true);
  }

  operatorStop(): void {
    this.operatorStopped = true;
    this.crashPostgres();
  }

  operatorStart(): void {
    if (this.operatorStopped) {
      this.operatorStopped = false;
      this.startPostgresSoon();
    }
  }

  slowDisk(factor: number, ms: number): void {
    this.diskFactor = factor;
    this.slowRound += 1;
    const round = this.slowRound;
    this.host.queue.after(ms, () => {
      if (this.slowRound === round) {
        this.diskFactor = 1;
      }
    });
  }

  fillDisk(ms: number): void {
    this.fullUntilMs = this.host.queue.nowMs + ms;
  }

  healDisk(): void {
    this.slowRound += 1;
    this.diskFactor = 1;
    this.fullUntilMs = 0;
  }

  get up(): boolean {
    return this.machineUp;
  }

  // ---- the sidecar's part (node-host.ts)

  protected abstract feed(event: NodeEvent): void;
  protected abstract controlled(requestId: string, result: ControlResult): void;
  protected abstract tellApplied(): void;
  abstract pushStatus(): void;
}
