/**
 * One simulated machine: its disks, its Postgres and its sidecar. The sidecar's decisions are the real ones (stepNode),
 * and their effects go to the disk and to Postgres.
 */

import {
  term as asTerm,
  attachRequestId,
  type ControlCommand,
  type ControlResult,
  controlProblem,
  type Era,
  type Following,
  initialNode,
  isLeftBehind,
  type NodeAnswer,
  type NodeEffect,
  type NodeEvent,
  type NodeId,
  type NodeRequest,
  type NodeState,
  noTerm,
  outranks,
  type Promised,
  type Ruleset,
  type SleepMark,
  settledRuleset,
  sleepOf,
  stepNode,
  suspendProblem,
  woken,
} from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import type { Checker } from "./checker.ts";
import { Clock } from "./clock.ts";
import { Freezer } from "./freezer.ts";
import { type Status, statusOf } from "./machine-status.ts";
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
  readonly putsAside: (machine: Machine, leader: NodeId) => void;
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

/** A request that isn't of the protocol, for the sake of a leader and about one life of the node. */
export type RepairRequest = {
  readonly action: "discard" | "remake" | "suspend" | "wake";
  readonly term: number;
  readonly incarnation?: string;
};

/** It remembers whose promises it belongs to. */
type Data = Pick<Volume, "disk" | "incarnation" | "admitted"> & { readonly promiseFile: number };

/** A promise that couldn't be written is written again so much later. */
const rewriteAfterMs = 100;

export class Machine {
  readonly id: NodeId;
  readonly address: string;
  private readonly host: MachineHost;
  private readonly random: Random;
  disk: Disk | null;
  /** state/promise.json */
  promise: Promised | null;
  /** state/incarnation: which life of this node the data directory is. */
  incarnation: string | null;
  /** The same file: whether this life counts. */
  private admitted = true;
  private forged = "";
  /** state/record.json */
  era: Era | undefined;
  /** state/node.json */
  private following: Following | null = null;
  private mark: SleepMark | null = null;
  /** The same on disk, a little later. */
  private keptMark: SleepMark | null = null;
  readonly clock: Clock;
  private lives = 1;
  private diskFactor = 1;
  private slowRound = 0;
  private appliedRuleset: Ruleset | null = null;
  private toldFresh = false;
  postgres: Postgres | null = null;
  private postgresRun = 0;
  private readonly postgresFreezer: Freezer;
  private core: NodeState | null = null;
  private sidecarRun = 0;
  private readonly sidecarFreezer: Freezer;
  private machineUp = true;
  private paths = new Map<string, ReplyPath>();
  private requests = 0;
  private persistAtMs = 0;
  private controlAtMs = 0;
  private persisting: Promised[] = [];
  /** Until then no promise can be written: the disk is full. */
  private fullUntilMs = 0;
  private controls = new Set<string>();
  /** The sidecar talks to its Postgres: an adopted one has to be reached first. */
  private attached = true;
  /** Commands that wait for that. */
  private unsent: (() => void)[] = [];
  private ledTerm = noTerm;
  private cloning = false;
  private statusPlanned = false;
  private seq = 0;
  operatorStopped = false;
  /** Why no Postgres can be started from the data that is there. */
  unstartable: Unstartable | null = null;
  /** They may come back. For the witness: what was acknowledged from them was acknowledged truly. */
  readonly lost: Volume[] = [];
  snapshot: Volume | null = null;
  private copies = 0;
  private promiseFiles = 0;
  /** The volume with the data is whole and not mounted. */
  #away: Data | null = null;
  /** What its sidecar has checked and measured. Absent: it is of a release that does neither. */
  health: (() => Pick<Status["view"], "checks" | "delays">) | undefined;
  #refusingRun = -1;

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

  private afterPostgres(run: number, delayMs: number, action: () => void): void {
    this.host.queue.after(this.clock.worldDelayMs(delayMs), () => this.inPostgres(run, action));
  }

  private inPostgres(run: number, action: () => void): void {
    if (this.postgresRun === run && this.postgres !== null) {
      this.postgresFreezer.run(() => {
        if (this.postgresRun === run && this.postgres !== null) {
          action();
        }
      });
    }
  }

  private afterSidecar(delayMs: number, action: () => void): void {
    const run = this.sidecarRun;
    this.host.queue.after(this.clock.worldDelayMs(delayMs), () => this.inSidecar(run, action));
  }

  private inSidecar(run: number, action: () => void): void {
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

  private stopIfSuspended(): void {
    if (this.sleep === "suspended") {
      this.afterSidecar(this.random.between(1, 80), () => this.sleep === "suspended" && this.crashPostgres());
    }
  }

  private heartbeat(): void {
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

  private startPostgresSoon(): void {
    this.afterSidecar(this.random.between(5, 60), () => {
      if (this.postgres === null && this.disk !== null && !this.operatorStopped && !this.cloning) {
        this.startPostgres();
      }
    });
  }

  private startPostgres(): void {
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
  private adopt(): void {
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

  private attach(): void {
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

  private endWrites(postgres: Postgres): void {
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

  // ---- disks that are lost, come back, are not mounted for a while, are damaged, or are put aside by a repair

  /** All that ever held data of this machine. */
  get disks(): Disk[] {
    return [this, ...this.lost, ...(this.#away === null ? [] : [this.#away])].flatMap(
      ({ disk }) => disk ?? [],
    );
  }

  /** Its data is there, and a Postgres can be started from it. */
  get startable(): boolean {
    return this.disk !== null && this.unstartable === null;
  }

  /** The disk is gone with all that was on it; the machine comes back with an empty one. */
  loseDisk(): void {
    this.powerCut();
    this.promiseFiles += 1;
    this.putIn({ disk: null, promise: null, incarnation: null });
  }

  /** The disk that was taken for lost last is back in its machine, and whatever was there since is not. */
  diskReturns(): void {
    const volume = this.lost.pop();
    if (volume !== undefined) {
      this.powerCut();
      this.putIn(volume);
      this.boot();
    }
  }

  private putIn({
    disk,
    promise,
    incarnation,
    admitted = true,
    following = null,
    forged = "",
  }: Volume): void {
    if (this.disk !== null) {
      this.lost.push(this.volume);
    }
    this.disk = disk;
    this.promise = promise;
    this.incarnation = incarnation;
    this.admitted = admitted;
    this.following = following;
    this.forged = forged;
    this.ledTerm = noTerm;
    this.keptMark = null;
    this.unstartable = null;
  }

  private get volume(): Volume {
    const { disk, promise, incarnation, admitted, following, forged } = this;
    return { disk, promise, incarnation, admitted, following, forged };
  }

  /** As it is now, to be put into a second machine, or into this one later. */
  copy(): Volume | null {
    const { disk } = this;
    this.copies += 1;
    // What is copied from a running machine is what crash recovery would find there.
    const copied =
      disk === null ? null : { ...disk, records: disk.records.slice(0, disk.flushed), undo: null };
    return copied === null ? null : { ...this.volume, disk: copied, forged: ` (copy ${this.copies})` };
  }

  /** The snapshot that was made last: an operator's mistake, which the manual forbids. */
  setBack(): void {
    const { snapshot } = this;
    if (snapshot !== null) {
      this.snapshot = null;
      this.powerCut();
      this.putIn(snapshot);
      this.boot();
    }
  }

  // ---- a volume that is away for a while

  /** The machine is switched off and comes back without its data, or without the log. What the sidecar keeps is there. */
  unmount(part: "data" | "log"): void {
    this.powerCut();
    if (part === "log" && this.unstartable === null) {
      this.unstartable = "not mounted";
    } else if (part === "data" && this.disk !== null) {
      const { disk, incarnation, admitted } = this;
      this.#away = { disk, incarnation, admitted, promiseFile: this.promiseFiles };
      this.disk = null;
      this.incarnation = null;
      this.admitted = true;
    }
  }

  mount(): void {
    if (this.unstartable === "not mounted") {
      this.unstartable = null;
    }
    const away = this.#away;
    this.#away = null;
    if (away !== null && this.disk !== null) {
      // A copy was complete before: that is what counts there now.
      this.lost.push({ ...away, promise: this.promise });
    } else if (away !== null) {
      // Data brings its life along, whatever was begun to replace it.
      const forgot = away.promiseFile !== this.promiseFiles;
      if (forgot) {
        this.lives += 1;
      }
      // Where the promises are lost, it is another life that knows none.
      const incarnation = forgot ? `${this.address}.${this.lives}` : away.incarnation;
      const admitted = !forgot && away.admitted !== false;
      this.disk = away.disk;
      this.incarnation = incarnation;
      this.admitted = admitted;
      if (incarnation !== null) {
        this.feed({ kind: "reborn", incarnation, copied: !admitted });
      }
      this.feed({ kind: "postgres", state: "stopped" });
    }
    // A copy that is under way finds data, and ends.
    this.afterSidecar(this.cloning ? 250 : 0, () => this.startPostgresSoon());
  }

  // ---- damage, and the repairs that put data aside

  /** Postgres ends, and no attempt to start it succeeds any more. */
  damage(): void {
    this.crashPostgres();
    this.unstartable = "damaged";
  }

  /** True: the data was put aside. */
  private repairData({ action, term, incarnation }: RepairRequest, leader: NodeId): boolean {
    const { core, postgres, disk } = this;
    const asked = { term: term as never, ...(incarnation === undefined ? {} : { incarnation }) };
    if (core === null || disk === null || this.cloning || controlProblem(core, asked) !== null) {
      return false;
    }
    const streams = postgres?.receiver?.streaming === true;
    const allowed =
      action === "discard"
        ? postgres === null && this.unstartable !== null
        : postgres?.state === "follower" && !streams;
    if (!allowed) {
      return false;
    }
    this.host.trace(`${this.id} puts its data aside: ${action}`);
    this.host.putsAside(this, leader);
    this.putAside();
    return true;
  }

  private putAside(): void {
    this.crashPostgres();
    const { promise, following } = this;
    this.putIn({ disk: null, promise, incarnation: null, following });
    this.feed({ kind: "postgres", state: "absent" });
    this.pushStatus();
  }

  // ---- the sidecar's checks

  /** Until Postgres restarts. Connections that exist continue. */
  refuseConnections(): void {
    this.#refusingRun = this.postgresRun;
  }

  get acceptsNone(): boolean {
    return this.#refusingRun === this.postgresRun;
  }

  // ---- messages

  receiveStream(from: string, message: StreamMessage): void {
    if (message.kind === "hello" && this.acceptsNone) {
      return;
    }
    const run = this.postgresRun;
    this.inPostgres(run, () => this.postgres?.receive(from, message));
  }

  client(action: (postgres: Postgres) => void): boolean {
    if (this.postgres === null) {
      return false;
    }
    this.inPostgres(this.postgresRun, () => {
      if (this.postgres !== null) {
        action(this.postgres);
      }
    });
    return true;
  }

  request(request: NodeRequest, reply: ReplyPath): void {
    this.inSidecar(this.sidecarRun, () => {
      this.requests += 1;
      const requestId = `${this.id}-${this.sidecarRun}-${this.requests}`;
      this.paths.set(requestId, reply);
      this.feed({ kind: "request", requestId, request });
    });
  }

  /** What the sidecar does with a record that it is given, or has made. */
  takeEra(era: Era): void {
    if (this.core !== null && outranks(era, this.era)) {
      this.host.trace(`${this.id} stores era ${era.term}, ${era.stage}`);
      this.era = era;
      this.feed({ kind: "era", era });
    }
  }

  // ---- scale to zero

  repair(request: RepairRequest, leader: NodeId): boolean {
    const { action, term } = request;
    if (action === "discard" || action === "remake") {
      return this.repairData(request, leader);
    }
    if (action === "wake" && term >= this.obeyedTerm) {
      this.wake();
    } else if (action === "suspend" && this.postgres?.state !== "leader") {
      this.suspend(term);
    }
    return false;
  }

  suspend(term: number): void {
    this.inSidecar(this.sidecarRun, () => {
      if (this.disk !== null && suspendProblem(this.mark, asTerm(this.obeyedTerm), asTerm(term)) === null) {
        this.#setMark({ term: asTerm(term), phase: "suspended" });
        this.stopIfSuspended();
      }
    });
  }

  wake(): void {
    this.inSidecar(this.sidecarRun, () => {
      const mark = woken(this.mark);
      if (mark !== this.mark) {
        this.#setMark(mark);
        this.crashPostgres();
        this.startPostgresSoon();
      }
    });
  }

  #setMark(mark: SleepMark | null): void {
    this.host.trace(`${this.id} is ${mark?.phase} in term ${mark?.term}`);
    this.mark = mark;
    this.afterSidecar(this.random.between(0.2, 40), () => {
      this.keptMark = this.mark;
    });
    this.pushStatus();
  }

  // ---- the core and its effects

  private feed(event: NodeEvent): void {
    if (this.core === null) {
      return;
    }
    const { state, effects } = stepNode(this.core, event);
    this.core = state;
    this.following = state.following;
    for (const effect of effects) {
      this.perform(effect);
    }
  }

  private perform(effect: NodeEffect): void {
    switch (effect.kind) {
      case "persist":
        this.persist(effect.requestId, effect.promise);
        return;
      case "control":
        this.control(effect.requestId, effect.command);
        return;
      case "restartFenced":
        this.restartFenced(effect.requestId);
        return;
      case "clone":
        this.clone(effect.requestId, effect.from);
        return;
      case "admit":
        this.admit(effect.incarnation);
        return;
      case "putAside":
        this.afterSidecar(this.random.between(1, 30), () => {
          if (this.core !== null && this.disk !== null && isLeftBehind(this.core)) {
            this.putAside();
          }
        });
        return;
      case "reply":
        this.reply(effect.requestId, effect.answer);
        return;
      default:
        effect satisfies never;
    }
  }

  private persist(requestId: string, promise: Promised): void {
    this.persisting.push(promise);
    const usual = this.random.chance(0.03) ? 120 : this.random.between(0.2, 3);
    const delay = Math.max(usual, Math.min(maxSlowWriteMs, usual * this.diskFactor));
    this.persistAtMs = Math.max(this.persistAtMs, this.host.queue.nowMs + delay);
    const run = this.sidecarRun;
    const written = (): void => {
      this.persisting.shift();
      this.promise = promise;
      this.feed({ kind: "persisted", requestId, ok: true, promise });
      if (this.sleep !== "suspended") {
        this.wake();
      }
      this.pushStatus();
    };
    const failed = (): void => {
      this.persisting.shift();
      // Only the directory may have missed its fsync: then it is there all the same.
      if (this.random.chance(0.3)) {
        this.promise = promise;
      }
      this.feed({ kind: "persisted", requestId, ok: false, promise });
      this.afterSidecar(rewriteAfterMs, () => this.feed({ kind: "rewrite" }));
      this.pushStatus();
    };
    const full = this.host.queue.nowMs < this.fullUntilMs;
    this.host.queue.at(this.persistAtMs, () => this.inSidecar(run, full ? failed : written));
  }

  private control(requestId: string, command: ControlCommand): void {
    this.controls.add(requestId);
    if (this.attached || requestId === attachRequestId) {
      this.sendControl(requestId, command);
    } else {
      this.unsent.push(() => this.sendControl(requestId, command));
    }
  }

  private sendControl(requestId: string, command: ControlCommand): void {
    const run = this.postgresRun;
    this.controlAtMs = Math.max(this.controlAtMs, this.host.queue.nowMs + this.random.between(0.05, 1));
    this.host.trace(`${this.id} ${command.cmd} ${"term" in command ? command.term : ""}`);
    this.host.queue.at(this.controlAtMs, () =>
      this.inPostgres(run, () => this.postgres?.control(requestId, command)),
    );
  }

  private controlled(requestId: string, result: ControlResult): void {
    this.afterSidecar(this.random.between(0.05, 1), () => {
      if (this.controls.delete(requestId)) {
        this.feed({ kind: "controlled", requestId, result });
      }
    });
  }

  private restartFenced(requestId: string): void {
    this.crashPostgres();
    this.afterSidecar(this.host.timing.startMs, () => {
      this.startPostgres();
      this.whenUp(requestId);
    });
  }

  private whenUp(requestId: string): void {
    if (this.postgres === null) {
      this.feed({ kind: "prepared", requestId, ok: false });
    } else if (this.postgres.state === "starting") {
      this.afterSidecar(5, () => this.whenUp(requestId));
    } else {
      this.feed({ kind: "prepared", requestId, ok: true });
    }
  }

  private clone(requestId: string, from: NodeId): void {
    this.cloning = true;
    this.feed({ kind: "postgres", state: "cloning" });
    const copy = this.host.copyOf(from);
    // A new life, remembered before the copy begins.
    this.lives += 1;
    const incarnation = `${this.address}.${this.lives}`;
    this.incarnation = incarnation;
    this.admitted = false;
    this.feed({ kind: "reborn", incarnation, copied: true });
    this.afterSidecar(this.random.between(50, 200), () => {
      this.cloning = false;
      if (copy === null || this.disk !== null) {
        this.feed({ kind: "postgres", state: this.disk === null ? "absent" : "stopped" });
        this.feed({ kind: "prepared", requestId, ok: false });
        return;
      }
      this.disk = copy;
      this.startPostgres();
      this.whenUp(requestId);
    });
  }

  private admit(incarnation: string): void {
    this.afterSidecar(this.random.between(0.2, 3), () => {
      if (this.incarnation === incarnation) {
        this.admitted = true;
        this.feed({ kind: "admitted", incarnation });
      }
    });
  }

  private reply(requestId: string, answer: NodeAnswer): void {
    const path = this.paths.get(requestId);
    this.paths.delete(requestId);
    if (path === undefined) {
      return;
    }
    path(answer);
  }

  // ---- status

  /** The sidecar watches which ruleset Postgres has applied. */
  private tellApplied(): void {
    const ruleset = this.postgres?.appliedRuleset ?? null;
    const fresh = this.postgres?.upToDate ?? false;
    const news = ruleset !== this.appliedRuleset || fresh !== this.toldFresh;
    if (news && this.core !== null && this.attached) {
      this.appliedRuleset = ruleset;
      this.toldFresh = fresh;
      this.feed({ kind: "applied", ruleset, fresh });
    }
  }

  pushStatus(): void {
    this.tellApplied();
    if (this.statusPlanned || this.core === null) {
      return;
    }
    this.statusPlanned = true;
    const run = this.sidecarRun;
    this.host.queue.after(0.5, () => {
      this.statusPlanned = false;
      this.inSidecar(run, () => {
        this.seq += 1;
        const status = this.status();
        const view = this.health === undefined ? status.view : { ...status.view, ...this.health() };
        this.host.status(this.address, { ...status, view, seq: this.seq });
      });
    });
  }

  /** As its own sidecar would tell it now. */
  view(): Status["view"] {
    return this.status().view;
  }

  private status(): Omit<Status, "seq"> {
    const { postgres, disk, incarnation, unstartable, obeyedTerm, operatorStopped } = this;
    if (postgres !== null && postgres.leading !== null) {
      this.ledTerm = asTerm(postgres.leading.term);
    } else if (postgres?.receiver) {
      this.ledTerm = noTerm;
    }
    const settled = this.core === null ? undefined : settledRuleset(this.core);
    const status = statusOf({
      postgres,
      attached: this.attached,
      disk,
      incarnation,
      unstartable,
      promisedTerm: asTerm(obeyedTerm),
      operatorStopped,
      sleep: this.sleep,
      cloning: this.cloning,
      ledTerm: this.ledTerm,
    });
    const isOlder = settled !== undefined && (status.view.ruleset?.version ?? Infinity) < settled.version;
    return isOlder ? { ...status, view: { ...status.view, ruleset: settled } } : status;
  }
}
