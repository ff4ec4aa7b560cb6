/**
 * A connection that is made anew when nothing has come through it for a while. gRPC would wait for TCP: two minutes for
 * a connect, and much longer for a dead connection. Behind a Service of Kubernetes, both stay bound to a pod that is gone.
 */

/** It grows, so that the handshake with a very slow host can finish. */
const patienceMs = { first: 3_000, most: 12_000 };

type Held<Link> = { readonly link: Link; users: number };

export type Use<Link> = {
  readonly link: Link;
  /** The other side has sent something. */
  heard(): void;
  /** Exactly once. */
  end(hasFailed: boolean): void;
};

export class Line<Link extends { readonly stub: { close(): void } }> {
  readonly #dial: () => Link;
  /** A former one stays open for its calls: closing it would look like the death of the other side. */
  readonly #former = new Set<Held<Link>>();
  #held: Held<Link>;
  #trouble: { readonly sinceMs: number; readonly waitMs: number } | undefined;
  #isClosed = false;

  constructor(dial: () => Link) {
    this.#dial = dial;
    this.#held = { link: dial(), users: 0 };
  }

  use(): Use<Link> {
    const { sinceMs = Number.POSITIVE_INFINITY, waitMs = 0 } = this.#trouble ?? {};
    if (performance.now() - sinceMs >= waitMs) {
      this.hangUp();
      this.#trouble = { sinceMs: performance.now(), waitMs: Math.min(patienceMs.most, 1.5 * waitMs) };
    }
    const held = this.#held;
    held.users++;
    return {
      link: held.link,
      heard: () => {
        this.#trouble = undefined;
      },
      end: (hasFailed) => {
        if (hasFailed && held === this.#held) {
          this.#trouble ??= { sinceMs: performance.now(), waitMs: patienceMs.first };
        }
        held.users--;
        this.#release(held);
      },
    };
  }

  /** The next use connects again. */
  hangUp(): void {
    if (this.#isClosed) {
      return;
    }
    this.#former.add(this.#held);
    this.#release(this.#held);
    this.#held = { link: this.#dial(), users: 0 };
  }

  #release(held: Held<Link>): void {
    if (held.users === 0 && this.#former.delete(held)) {
      held.link.stub.close();
    }
  }

  close(): void {
    this.#isClosed = true;
    for (const { link } of [this.#held, ...this.#former]) {
      link.stub.close();
    }
    this.#former.clear();
  }
}
