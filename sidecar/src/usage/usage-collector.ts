/**
 * Fetches what statements and tenants have cost from the gateways, and keeps it for `quorate queries`. A node asks its
 * own gateway, and the leader also asks the standalone ones. A gateway reports each statement once, whoever asks, so the
 * figures of all nodes can be added up.
 */
import { randomUUID } from "node:crypto";
import { messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/internal/ticker.ts";
import {
  addUsages,
  type FullPool,
  type NodeUsage,
  noUsage,
  trimUsage,
  type Usage,
  usageLimits,
  usageReportSchema,
} from "@quorate/proto/internal/query-usage.ts";
import type { Part } from "../part.ts";
import type { Watchers } from "../watchers.ts";
import { UsageSlices } from "./usage-slices.ts";

const intervalMs = 5_000;
/** A report says nothing about the present after this time. */
const staleMs = 3 * intervalMs;

export type UsageCollectorOptions = {
  readonly node: string;
  readonly nodes: () => readonly string[];
  readonly isLeader: () => boolean;
  readonly watchers: Pick<Watchers, "gateways" | "askGateway">;
  /** A gateway that had nothing to report is asked again after this time. */
  readonly restMs: number;
  readonly nowMs?: () => number;
};

type Outcome = NodeUsage["asked"][number];

type Source = {
  /** The number of the last question that it has answered. */
  received: number;
  receivedAtMs: number;
  restsUntilMs: number;
  fullPools: readonly FullPool[];
  asking: Promise<Outcome> | undefined;
};

export class UsageCollector implements Part {
  readonly #options: UsageCollectorOptions;
  readonly #nowMs: () => number;
  readonly #startedAtMs: number;
  readonly #run = randomUUID();
  readonly #slices = new UsageSlices();
  readonly #sources = new Map<string, Source>();
  readonly #ticker = new Ticker(intervalMs, () => this.#tick());
  #questions = 0;
  #interval = noUsage;

  constructor(options: UsageCollectorOptions) {
    this.#options = options;
    this.#nowMs = options.nowMs ?? (() => performance.now());
    this.#startedAtMs = this.#nowMs();
  }

  suspend(isSuspended: boolean): void {
    void (isSuspended ? this.#ticker.stop() : this.#ticker.start());
  }

  end(): void {
    void this.#ticker.stop();
  }

  /** For the history: what this node's gateways have reported since the last call, the costliest first. */
  takeInterval(): Usage {
    const usage = this.#interval;
    this.#interval = noUsage;
    return usage;
  }

  /** For the warnings of `quorate status`: the pools in which clients wait, by the latest reports. */
  get fullPools(): FullPool[] {
    return [...this.#sources.values()].flatMap(({ receivedAtMs, fullPools }) =>
      this.#nowMs() - receivedAtMs < staleMs ? fullPools : [],
    );
  }

  /** Asks its gateways once more, and also those that are named. Then it returns all that it has. */
  async read(also: readonly string[]): Promise<NodeUsage> {
    const names = new Set([...this.#ownGateways(), ...also]);
    const asked = await Promise.all([...names].map((name) => this.#ask(name)));
    const nowMs = this.#nowMs();
    return {
      gateways: this.#options.watchers.gateways,
      asked,
      upMs: nowMs - this.#startedAtMs,
      slices: this.#slices.read(nowMs),
    };
  }

  #ownGateways(): string[] {
    const { node, nodes, isLeader, watchers } = this.#options;
    const names = watchers.gateways.flatMap(({ name, answers }) => (answers ? name : []));
    for (const [name, { asking }] of this.#sources) {
      if (asking === undefined && !names.includes(name)) {
        this.#sources.delete(name);
      }
    }
    return names.filter((name) => {
      const place = name.slice(0, name.lastIndexOf("/"));
      return place === node || (!nodes().includes(place) && isLeader());
    });
  }

  #tick(): void {
    for (const name of this.#ownGateways()) {
      if (this.#nowMs() >= (this.#sources.get(name)?.restsUntilMs ?? 0)) {
        void this.#ask(name);
      }
    }
  }

  #ask(name: string): Promise<Outcome> {
    const source = this.#sources.get(name) ?? {
      received: this.#questions,
      receivedAtMs: this.#nowMs() - intervalMs,
      restsUntilMs: 0,
      fullPools: [],
      asking: undefined,
    };
    this.#sources.set(name, source);
    source.asking ??= this.#take(name, source)
      .catch((error: unknown) => ({ name, problem: messageOf(error), running: [] }))
      .finally(() => {
        source.asking = undefined;
      });
    return source.asking;
  }

  async #take(name: string, source: Source): Promise<Outcome> {
    const { watchers, restMs } = this.#options;
    const number = ++this.#questions;
    const words = ["TAKE", "USAGE", this.#run, String(number), String(source.received)];
    const answer = await watchers.askGateway(name, words);
    if ("error" in answer) {
      return { name, problem: answer.error, running: [] };
    }
    const { usage, running, fullPools } = usageReportSchema.parse(JSON.parse(String(answer.rows[0]?.[0])));
    const nowMs = this.#nowMs();
    const isIdle = usage.total.calls === 0;
    if (!isIdle) {
      // If this node hasn't asked for long, another one has, or the cluster was suspended.
      this.#slices.add(usage, Math.max(source.receivedAtMs, nowMs - restMs), nowMs);
      this.#interval = trimUsage(addUsages([this.#interval, { ...usage, brief: [] }]), {
        ...usageLimits,
        brief: 0,
      });
    }
    source.received = number;
    source.receivedAtMs = nowMs;
    source.fullPools = fullPools;
    source.restsUntilMs = isIdle && fullPools.length === 0 ? nowMs + restMs - intervalMs : 0;
    return { name, problem: null, running };
  }
}
