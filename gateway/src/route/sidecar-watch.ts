/** The leader as the sidecars' status streams tell it; streams that end are opened again, with a pause in between. */

import { hostPort, learnAddresses, messageOf } from "@quorate/common";
import { type Announcement, announcementSchema } from "@quorate/config/topology.ts";
import { connectSidecar, type NodeStatus, type SidecarClient } from "@quorate/proto";
import { questionSchema } from "@quorate/proto/gateway-questions.ts";
import type { Config } from "../config/config.ts";
import type { Answerer, LeaderSource, View } from "./leader-source.ts";
import { emptyTable, nodeForgotten, sameView, statusSeen, streamLost, viewOf } from "./leader-table.ts";

export type SidecarAddress = { readonly host: string; readonly grpcPort: number };

export const usualManner = {
  intervalMs: 1_000,
  idleMs: 3_000,
  silenceMs: 3_000,
  pauseMs: 200,
  routesOnly: false,
  /** Smaller advances of a node's positions wait for the interval. */
  progressBytes: 0,
  connect: (address: string) => connectSidecar(address),
};
/** Listeners hear of mere progress this often. */
const positionsMs = 1_000;

type Watched = {
  readonly client: SidecarClient;
  readonly over: AbortController;
  node?: string;
  /** The node that answers at this address, also if it answers at another one. */
  answers?: string;
  /** Its last watch has ended, and the next has said nothing yet. */
  isLost?: boolean;
  /** It was just asked to wake, in this phase. */
  asked?: string;
};

export class SidecarWatch implements LeaderSource {
  #view: View = { leader: undefined, holding: false, followers: [] };
  #table = emptyTable;
  readonly #listeners = new Set<(view: View) => void>();
  readonly #watched = new Map<string, Watched>();
  readonly #watcher: string;
  readonly #upgrade: Config["upgrade"];
  readonly #manner: typeof usualManner;
  #toldAtMs = 0;
  /** A sidecar that answers only now is asked too. */
  #wakesUntilMs = 0;
  readonly #withTopology: boolean;
  readonly #answerer: Answerer | undefined;
  #configured: readonly SidecarAddress[] = [];
  #takeShards: ((others: Announcement["others"]) => boolean) | undefined;
  /** `term`: of the leader that has sent it, or 0. */
  #announced:
    | { readonly text: string; readonly term: number; readonly home: Announcement["home"] }
    | undefined;

  constructor(
    addresses: readonly SidecarAddress[],
    watcher: string,
    upgrade?: Config["upgrade"],
    manner = usualManner,
    withTopology = false,
    answerer?: Answerer,
  ) {
    this.#answerer = answerer;
    this.#withTopology = withTopology;
    this.#manner = manner;
    this.#upgrade = upgrade;
    this.#watcher = watcher;
    this.follow(addresses);
  }

  get view(): View {
    return this.#view;
  }

  /** Nodes have been added or removed. */
  follow(addresses: readonly SidecarAddress[]): void {
    this.#configured = addresses;
    const offsets = [0, this.#upgrade?.portOffset ?? 0];
    const wanted = new Set(
      addresses.flatMap(({ host, grpcPort }) => offsets.map((by) => hostPort(host, grpcPort + by))),
    );
    // The configuration may have another name for an announced node's address.
    const known = [...wanted].map((address) => this.#watched.get(address)?.answers);
    for (const { id, host, grpcPort } of this.#announced?.home ?? []) {
      if (!known.includes(id)) {
        wanted.add(hostPort(host, grpcPort));
      }
    }
    for (const [address, watched] of this.#watched) {
      if (wanted.has(address)) {
        continue;
      }
      this.#watched.delete(address);
      watched.over.abort();
      watched.client.close();
      if (watched.node !== undefined) {
        this.#change(nodeForgotten(this.#table, watched.node));
      }
    }
    for (const address of wanted) {
      if (this.#watched.has(address)) {
        continue;
      }
      const watched: Watched = { client: this.#manner.connect(address), over: new AbortController() };
      this.#watched.set(address, watched);
      this.#watch(watched);
    }
  }

  #watch(watched: Watched): void {
    const { signal } = watched.over;
    if (signal.aborted) {
      return;
    }
    const { intervalMs, idleMs, silenceMs, pauseMs, routesOnly, progressBytes } = this.#manner;
    watched.client.watch(
      {
        watcher: this.#watcher,
        intervalMs,
        idleMs,
        silenceMs,
        routesOnly,
        progressBytes,
        withTopology: this.#withTopology,
        answersAs: this.#answerer?.name ?? "",
        signal,
      },
      {
        status: (status) => {
          if (status.question !== undefined) {
            // If the answer gets lost, the sidecar says so to whoever has asked.
            this.#answer(watched.client, status.question).catch(() => undefined);
          }
          if (this.#upgrade !== undefined && status.systemIdentifier !== this.#upgrade.systemIdentifier) {
            return;
          }
          if (!this.#takeTopology(status)) {
            return;
          }
          // Its Postgres may have another name than the one by which its sidecar was found.
          void learnAddresses([status.host, ...(status.leaderEndpoint ? [status.leaderEndpoint.host] : [])]);
          watched.isLost = false;
          watched.answers = status.node;
          this.#speaksFor(watched, status.node);
          this.#change(statusSeen(this.#table, status, performance.now()));
          if (this.#announced !== undefined) {
            this.follow(this.#configured);
          }
          if (performance.now() < this.#wakesUntilMs) {
            this.#askToWake();
          }
        },
        end: () => {
          if (signal.aborted) {
            return;
          }
          watched.isLost = true;
          delete watched.answers;
          if (watched.node !== undefined) {
            this.#change(streamLost(this.#table, watched.node));
          }
          setTimeout(() => this.#watch(watched), pauseMs).unref();
        },
      },
    );
  }

  async #answer(client: SidecarClient, question: string): Promise<void> {
    const { id, words } = questionSchema.parse(JSON.parse(question));
    const answer = await this.#answerer
      ?.answer(words)
      .catch((error: unknown) => ({ error: messageOf(error) }));
    await client.answer?.({ id, json: JSON.stringify(answer) });
  }

  onShards(take: (others: Announcement["others"]) => boolean): void {
    this.#takeShards = take;
  }

  /** The newest leader's counts. Before one has spoken, any node's does. False: this status must be dropped. */
  #takeTopology({ topology: text, state, term: own }: NodeStatus): boolean {
    const before = this.#announced;
    const term = state === "leader" ? own : 0;
    if (text === undefined || (before !== undefined && (term === 0 || term < before.term))) {
      return true;
    }
    if (text === before?.text) {
      this.#announced = { ...before, term };
      return true;
    }
    const { home, others } = announcementSchema.parse(JSON.parse(text));
    if (this.#takeShards?.(others) !== true) {
      return false;
    }
    this.#announced = { text, term, home };
    return true;
  }

  /** If the node has had another address, the silence there says nothing about it. */
  #speaksFor(watched: Watched, node: string): void {
    for (const each of this.#watched.values()) {
      if (each !== watched && each.node === node) {
        delete each.node;
      }
    }
    watched.node = node;
  }

  #change(table: typeof emptyTable): void {
    this.#table = table;
    const view = viewOf(table);
    const same = sameView(view, this.#view);
    this.#view = view;
    const nowMs = performance.now();
    if (same && nowMs - this.#toldAtMs < positionsMs) {
      return;
    }
    this.#toldAtMs = nowMs;
    for (const each of this.#listeners) {
      each(view);
    }
  }

  get hasLostAll(): boolean {
    return [...this.#watched.values()].every(({ isLost }) => isLost === true);
  }

  /** Whether the leader's sidecar is at this address, and answers. */
  hearsLeaderAt({ host, grpcPort }: SidecarAddress): boolean {
    const node = this.#watched.get(hostPort(host, grpcPort))?.node ?? "";
    return node === this.#view.leader?.node && this.#table.entries.get(node)?.lost === false;
  }

  #sleepOf(node: string | undefined): string | undefined {
    return this.#table.entries.get(node ?? "")?.status.sleep;
  }

  wake(): void {
    this.#wakesUntilMs = performance.now() + usualManner.pauseMs;
    this.#askToWake();
  }

  #askToWake(): void {
    const { silenceMs, pauseMs } = usualManner;
    for (const watched of this.#watched.values()) {
      const sleep = this.#sleepOf(watched.node);
      if ((sleep === "suspended" || sleep === "draining") && watched.asked !== sleep) {
        watched.asked = sleep;
        void watched.client
          .control({ action: "wake" }, { deadlineMs: silenceMs })
          .catch(() => undefined) // the client's wait has its own limit
          .then(() => setTimeout(() => delete watched.asked, pauseMs).unref());
      }
    }
  }

  sidecars(): ReadonlyMap<string, SidecarClient> {
    const known = new Map<string, SidecarClient>();
    for (const { node, client } of this.#watched.values()) {
      if (node !== undefined && this.#sleepOf(node) !== "suspended") {
        known.set(node, client);
      }
    }
    return known;
  }

  subscribe(changed: (view: View) => void): () => void {
    this.#listeners.add(changed);
    return () => this.#listeners.delete(changed);
  }

  close(): void {
    this.#listeners.clear();
    this.#announced = undefined;
    for (const { client, over } of this.#watched.values()) {
      over.abort();
      client.close();
    }
    this.#watched.clear();
  }
}
