/** What becomes of a machine's disks: lost, back again, not mounted for a while, damaged, put aside by a repair. */

import { controlProblem, type NodeId, noTerm } from "@quorate/consensus";
import { MachineProcesses, type Volume } from "./machine-processes.ts";
import type { Disk } from "./postgres-types.ts";

/** A request that isn't of the protocol, for the sake of a leader and about one life of the node. */
export type RepairRequest = {
  readonly action: "discard" | "remake" | "suspend" | "wake";
  readonly term: number;
  readonly incarnation?: string;
};

/** It remembers whose promises it belongs to. */
type Data = Pick<Volume, "disk" | "incarnation" | "admitted"> & { readonly promiseFile: number };

export abstract class MachineVolumes extends MachineProcesses {
  /** They may come back. For the witness: what was acknowledged from them was acknowledged truly. */
  readonly lost: Volume[] = [];
  snapshot: Volume | null = null;
  protected copies = 0;
  protected promiseFiles = 0;
  /** The volume with the data is whole and not mounted. */
  #away: Data | null = null;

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

  protected putIn({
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

  protected get volume(): Volume {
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
  repair({ action, term, incarnation }: RepairRequest, leader: NodeId): boolean {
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

  protected putAside(): void {
    this.crashPostgres();
    const { promise, following } = this;
    this.putIn({ disk: null, promise, incarnation: null, following });
    this.feed({ kind: "postgres", state: "absent" });
    this.pushStatus();
  }
}
