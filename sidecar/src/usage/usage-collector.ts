/**
 * Fetches what statements and tenants have cost from the gateways, and keeps it for `quorate queries`. A node asks its
 * own gateway, and the leader also asks the standalone ones. A gateway reports each statement once, whoever asks, so the
 * figures of all nodes can be added up.
 */
import { randomUUID } from "node:crypto";
import { messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import {
  addUsages,
  type FullPool,
  type NodeUsage,
  noUsage,
  trimUsage,
  type Usage,
  usageLimits,
  usageReportSchema,
} from "@quorate/proto/query-usage.ts";
import type { Warning } from "../history/warnings.ts";
import type { Part } from "../part.ts";
import type { Watchers } from "../watchers.ts";
import { failureWarnings, type Spells, silenceWarning, spellsAfter } from "./failing-clients.ts";
import { UsageSlices } from "./usage-slices.ts";

const intervalMs = 5_000;
/** A report says nothing about the present after this time. */
const staleMs = 3 * intervalMs;
/** A gateway that has left the questions of this time unanswered is reported. */
const silentMs = 30_000;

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
  spells: Spells;
  /** When it was asked the first question that it hasn't answered. */
  owesSinceMs: number | undefined;
  asking: Promise<Outcome> | undefined;
};

const placeOf = (name: string): string => name.slice(0, name.lastIndexOf("/"));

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
    for (const source of this.#sources.values()) {
      source.owesSinceMs = undefined;
    }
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

  /** For the verdict of `quorate status`. */
  get clientWarnings(): Warning[] {
    const nowMs = this.#nowMs();
    const all = [...this.#sources].filter(([name]) => this.#isOwn(name));
    const isUnique = (name: string): boolean =>
      all.filter(([each]) => placeOf(each) === placeOf(name)).length === 1;
    const sources = all.map(([name, source]) => ({
      ...source,
      label: isUnique(name) ? placeOf(name) : name,
    }));
    const silent = sources.filter(({ owesSinceMs = nowMs }) => nowMs - owesSinceMs >= silentMs);
    return [
      ...failureWarnings(new Map(sources.map(({ label, spells }) => [label, spells])), nowMs),
      ...silenceWarning(silent.map(({ label }) => label)),
    ];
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
    const names = this.#options.watchers.gateways.flatMap(({ name, answers }) => (answers ? name : []));
    for (const [name, { asking, spells, receivedAtMs }] of this.#sources) {
      // On an overloaded host a gateway may have to connect again, which must not end the finding about its clients.
      const mayReturn = spells.some(Boolean) && this.#nowMs() - receivedAtMs < silentMs;
      if (asking === undefined && !mayReturn && !names.includes(name)) {
        this.#sources.delete(name);
      }
    }
    return names.filter((name) => this.#isOwn(name));
  }

  #isOwn(name: string): boolean {
    const { node, nodes, isLeader } = this.#options;
    return placeOf(name) === node || (!nodes().includes(placeOf(name)) && isLeader());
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
      spells: [],
      owesSinceMs: undefined,
      asking: undefined,
    };
    this.#sources.set(name, source);
    source.owesSinceMs ??= this.#nowMs();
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
    const report = usageReportSchema.parse(JSON.parse(String(answer.rows[0]?.[0])));
    const { usage, running, fullPools, outcomes } = report;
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
    source.owesSinceMs = undefined;
    source.spells =
      outcomes === undefined ? [] : spellsAfter(source.spells, outcomes, { nowMs, timeOfDayMs: Date.now() });
    const isCalm = fullPools.length === 0 && source.spells.every((spell) => spell === undefined);
    source.restsUntilMs = isIdle && isCalm ? nowMs + restMs - intervalMs : 0;
    return { name, problem: null, running };
  }
}
