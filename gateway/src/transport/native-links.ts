/** The links of the native transport by their numbers. Node's loop goes on as long as there are any, or listeners. */
import type { NativeLink } from "./native-link.ts";
import type { PeerWatch, Watched } from "./peer-watch.ts";

/** What it takes to watch their peers. */
type Watching = {
  descriptor(id: number): number;
  turn(action: () => void): void;
  peers(): PeerWatch;
};

export class NativeLinks {
  readonly #links: (NativeLink | undefined)[] = [];
  readonly #holdLoop: (on: boolean) => void;
  readonly #watched: (Watched | undefined)[] = [];
  readonly #watching: Watching;
  #open = 0;

  constructor(holdLoop: (on: boolean) => void, watching: Watching) {
    this.#holdLoop = holdLoop;
    this.#watching = watching;
  }

  get(id: number): NativeLink | undefined {
    return this.#links[id];
  }

  add(id: number, link: NativeLink): void {
    this.#links[id] = link;
    this.hold(1);
    const { descriptor, turn, peers } = this.#watching;
    const watched: Watched = { fd: descriptor(id), fail: (reason) => turn(() => link.fail(reason)) };
    this.#watched[id] = watched;
    peers().add(watched);
  }

  /** The number belongs to nobody any more. */
  forget(id: number): void {
    if (this.#links[id] === undefined) {
      return;
    }
    this.#links[id] = undefined;
    this.#watching.peers().remove(this.#watched[id] as Watched);
    this.#watched[id] = undefined;
    this.hold(-1);
  }

  /** So many more reasons to go on. */
  hold(change: number): void {
    const before = this.#open;
    this.#open += change;
    if (before === 0 || this.#open === 0) {
      this.#holdLoop(this.#open > 0);
    }
  }
}
