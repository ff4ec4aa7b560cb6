/** Who leads, in which term; the gateway sends nothing to anyone else. */
import type { Announcement } from "@quorate/config/topology.ts";
import type { SidecarClient } from "@quorate/proto";
import type { GatewayAnswer } from "@quorate/proto/gateway-questions.ts";
import type { Endpoint } from "./endpoint.ts";

export type FollowerEndpoint = Endpoint & {
  readonly zone: string;
  /** What it had applied when it was heard of last. */
  readonly appliedLsn: bigint;
  /** How far that is behind the highest commit LSN that any node knows. */
  readonly lagBytes: number;
  readonly seenAtMs: number;
  /** Its replay stands still. Transactions that run there may end, but it gets no new reads. */
  readonly isStale?: boolean;
};

export type View = {
  readonly leader: Endpoint | undefined;
  /** What that leader had committed when it was heard of last. */
  readonly commitLsn?: bigint;
  /** A planned change is on its way: transactions that are open may end, new ones wait. */
  readonly holding: boolean;
  readonly followers: readonly FollowerEndpoint[];
  /** The cluster is suspended, or about to be. Idle connections are closed, and a waiting client wakes it. */
  readonly suspended?: true;
};

/** In place of a node, when a connection is wanted from a suspended cluster. */
export const anyNode = "";

/** A gateway as sidecars see it when they pass on an operator's command. */
export type Answerer = {
  readonly name: string;
  readonly answer: (words: readonly string[]) => Promise<GatewayAnswer>;
};

export interface LeaderSource {
  readonly view: View;
  /** Called at each change; gives the way to stop it. */
  subscribe(changed: (view: View) => void): () => void;
  /** Nodes have been added or removed; for sources that listen to sidecars. */
  follow?(addresses: readonly { readonly host: string; readonly grpcPort: number }[]): void;
  /**
   * `take` gets the other shards whenever home names others, before the view that follows from that status. If it
   * returns false, that status is dropped.
   */
  onShards?(take: (others: Announcement["others"]) => boolean): void;
  /** Those that answer, by node; where there are none, connections are not leased. */
  sidecars?(): ReadonlyMap<string, SidecarClient>;
  /** A client waits for a suspended cluster. Repeated for as long as it waits. */
  wake?(): void;
  close(): void;
}

/** A view that is set from outside: one fixed server, tests, or a worker that gets it from the main thread. */
export class SettableLeaderSource implements LeaderSource {
  #view: View;
  readonly #listeners = new Set<(view: View) => void>();

  constructor(view: View) {
    this.#view = view;
  }

  set(view: View): void {
    this.#view = view;
    for (const each of this.#listeners) {
      each(view);
    }
  }

  get view(): View {
    return this.#view;
  }

  subscribe(changed: (view: View) => void): () => void {
    this.#listeners.add(changed);
    return () => this.#listeners.delete(changed);
  }

  close(): void {
    this.#listeners.clear();
  }
}

export function fixedServer(host: string, port: number): SettableLeaderSource {
  return new SettableLeaderSource({
    leader: { node: "server", term: 0, host, port },
    holding: false,
    followers: [],
  });
}
