/**
 * Runs the probes during one run of Postgres. It has no timer: Postgres's status reports are its clock, so it does
 * nothing while the node is down or suspended. A round begins when WAL was written, a watched file has changed, the
 * node's role has changed, or somebody asks. An idle node only compares the times of some files and tries one login,
 * and makes a round every few minutes.
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { type Logger, messageOf } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { type Check, whyNoSessions } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { Peer } from "../conninfo.ts";
import { followsLeader } from "../roles.ts";
import { signatureOf } from "./file-watch.ts";
import { type Facts, Inconclusive, NotYet, type Probe } from "./probe.ts";
import { firstResult, type Outcome, type Result, resultAfter } from "./results.ts";
import { openSession, superuserConfig } from "./sessions.ts";
import { noStall, patienceMs, stallAfter } from "./stall.ts";

export type CheckerOptions = {
  readonly probes: readonly Probe[];
  /** A cheap test for when there is no other reason for a round. If it returns false, a round begins. */
  readonly seemsWell?: (facts: Facts) => Promise<boolean>;
  /** Returns the configuration with the settings for the next start of Postgres. */
  readonly config: () => SidecarConfig;
  readonly paths: NodePaths;
  readonly status: () => NodeStatus;
  /** The leader that this node was last told to follow. */
  readonly followed: () => Peer | null;
  readonly changed: () => void;
  readonly logger: Logger;
  readonly nowMs?: () => number;
};

/**
 * Probes wait this long after a change of the role, so that they don't slow a leader change down. If one change
 * follows the other, they wait only up to the next limit.
 */
const settleMs = 2_000;
const maxUnsettledMs = 10_000;
/** At this interval the checker tests whether there is a reason for a round. */
const pollMs = 12_000;
/** This shorter interval applies until a failure is confirmed, and while somebody waits for one to end. */
const soonMs = 2_000;
/** A round is made at least this often, for causes that leave no trace on this machine, such as a firewall. */
const idleMs = 300_000;
const askedMs = 15_000;
const unknownAfterMs = 10_000;

export class Checker {
  readonly #options: CheckerOptions;
  readonly #results = new Map<Probe, Result>();
  readonly #kept = new Map<unknown, unknown>();
  #list: readonly Check[];
  #stall = noStall;
  #role = { text: "", sinceMs: 0 };
  #watched: ReadonlySet<string> = new Set();
  /** This is the state in which the last round began. The time leaves out the rounds that only WAL has caused. */
  #last = { fullAtMs: Number.NEGATIVE_INFINITY, lsn: null as bigint | null, files: "" };
  #next = { atMs: Number.POSITIVE_INFINITY, isNeeded: true };
  #work: Promise<void> | undefined;

  constructor(options: CheckerOptions) {
    this.#options = options;
    const config = options.config();
    for (const probe of options.probes.filter(({ applies }) => applies?.(config) ?? true)) {
      this.#results.set(probe, firstResult(probe));
    }
    this.#list = [...this.#results.values()].map(({ check }) => check);
  }

  get list(): readonly Check[] {
    return this.#list;
  }

  /** Fulfilled when what `noticed` has begun is done. */
  get idle(): Promise<void> {
    return this.#work ?? Promise.resolve();
  }

  /** The object that the probes get from `Facts.kept`. */
  kept<T>(make: () => T): T {
    return remembered(this.#kept, make, make);
  }

  /** An operator has asked for the node's state. A round begins, so that the next request gets newer results. */
  asked(): void {
    const isWell = this.#list.every(({ state }) => state === "ok");
    if (this.#nowMs() - this.#last.fullAtMs > (isWell ? askedMs : soonMs)) {
      this.#needIn(0);
    }
  }

  /** Called at each status of Postgres. */
  noticed(status: NodeStatus): void {
    const nowMs = this.#nowMs();
    const before = this.#stall;
    this.#stall = stallAfter(before, status, nowMs);
    if (this.#stall.isStalled !== before.isStalled) {
      this.#needIn(0);
    }
    const role = `${status.state} ${status.term} ${status.consistent}`;
    if (role !== this.#role.text) {
      this.#role = { text: role, sinceMs: nowMs };
      this.#needIn(settleMs);
    }
    const isSettled = nowMs - this.#role.sinceMs >= settleMs || nowMs - this.#next.atMs >= maxUnsettledMs;
    // A follower that streams looks healthy from outside, so it is checked even if it isn't open for sessions.
    const streams = status.receiver?.state === "streaming";
    const refuses = whyNoSessions({ checks: this.#list }) !== undefined;
    const isUp = status.consistent || this.#stall.isStalled || streams || refuses;
    const isOpen = isUp && status.sleep === undefined && !status.quiesced;
    if (this.#work === undefined && nowMs >= this.#next.atMs && isSettled && isOpen) {
      this.#work = this.#poll(status)
        .catch((error: unknown) => this.#options.logger.warn({ err: error }, "can't make the checks"))
        .finally(() => {
          this.#work = undefined;
        });
    }
  }

  #nowMs(): number {
    return this.#options.nowMs?.() ?? performance.now();
  }

  #needIn(ms: number): void {
    this.#next = { atMs: Math.min(this.#nowMs() + ms, this.#next.atMs), isNeeded: true };
  }

  async #poll(status: NodeStatus): Promise<void> {
    const atMs = this.#nowMs();
    const { isNeeded } = this.#next;
    this.#next = { atMs: atMs + pollMs, isNeeded: false };
    const lsn = status.inRecovery ? status.appliedLsn : status.commitLsn;
    const files = await signatureOf(this.#watched).catch(messageOf);
    const last = this.#last;
    const isUneventful = !isNeeded && files === last.files && atMs - last.fullAtMs < idleMs;
    if (isUneventful && lsn === last.lsn && (await this.#seemsWell(status))) {
      return;
    }
    const isAfterWrites = isUneventful && lsn !== last.lsn;
    this.#last = { fullAtMs: isAfterWrites ? last.fullAtMs : atMs, lsn, files };
    await this.#round(status, isAfterWrites);
    const results = [...this.#results.values()];
    // A server is restarted or replaced for such a failure, so its end must be noticed soon.
    const isUrgent = [...this.#results].some(
      ([{ isPrerequisite }, { check }]) => isPrerequisite === true && check.state === "failed",
    );
    if (isUrgent || results.some(({ isSuspect }) => isSuspect)) {
      this.#needIn(soonMs);
    } else if (results.some(({ check, blindSinceMs }) => check.state === "failed" || blindSinceMs !== null)) {
      this.#needIn(pollMs);
    }
  }

  async #seemsWell(status: NodeStatus): Promise<boolean> {
    const { seemsWell } = this.#options;
    return (
      seemsWell === undefined ||
      (await this.#withFacts(status, { watched: new Set(), isAfterWrites: false }, seemsWell))
    );
  }

  async #round(status: NodeStatus, isAfterWrites: boolean): Promise<void> {
    const { paths } = this.#options;
    // Postgres logs a pause of replay, and a reload of its files.
    const inData = ["pg_hba.conf", "postgresql.auto.conf"].map((name) => join(paths.data, name));
    const watched = new Set([paths.postgresLog, join(paths.own, "hba.conf"), ...inData]);
    await this.#withFacts(status, { watched, isAfterWrites }, async (facts) => {
      const patience = patienceMs(unknownAfterMs, status);
      let skipped: Outcome | undefined;
      // A broken server may hang, and a probe that waited for it would delay its replacement.
      let isBroken = false;
      for (const probe of this.#results.keys()) {
        const isMade: boolean = probe.needsNoSession === true && !isBroken;
        const own: Outcome = skipped === undefined || isMade ? await outcomeOf(probe, facts) : skipped;
        const outcome: Outcome = own.kind === "notMade" ? (skipped ?? own) : own;
        this.#note(probe, outcome, patience);
        if (probe.isPrerequisite === true && outcome.kind === "failed") {
          const isExpected = this.#results.get(probe)?.isSuspect === false;
          skipped = { kind: "notMade", reason: `${probe.name} fails`, isExpected };
          isBroken = (outcome.failure.stops ?? probe.stops).includes("serve");
        } else if (probe.isPrerequisite === true && outcome.kind === "notMade" && outcome.isExpected) {
          skipped = outcome;
        }
      }
    });
    this.#watched = watched;
  }

  async #withFacts<T>(
    status: NodeStatus,
    { watched, isAfterWrites }: { watched: Set<string>; isAfterWrites: boolean },
    use: (facts: Facts) => Promise<T>,
  ): Promise<T> {
    const { paths, followed } = this.#options;
    const config = this.#options.config();
    const session = openSession(superuserConfig({ config, paths }));
    const read = new Map<unknown, unknown>();
    const facts: Facts = {
      config,
      paths,
      status,
      leader: () => (followsLeader(this.#options.status()) ? followed() : null),
      isStalled: this.#stall.isStalled,
      isAfterWrites,
      sql: session.sql,
      watch: (path) => void watched.add(path),
      again: () => this.#needIn(pollMs),
      once: (make) => remembered(read, make, () => make(facts)),
      kept: (make) => this.kept(make),
    };
    return await use(facts).finally(session.end);
  }

  #note(probe: Probe, outcome: Outcome, patience: number): void {
    const before = this.#results.get(probe) ?? firstResult(probe);
    const result = resultAfter(probe, before, outcome, this.#nowMs(), patience);
    this.#results.set(probe, result);
    if (isDeepStrictEqual(result.check, before.check)) {
      return;
    }
    const { logger, changed } = this.#options;
    const { name, state, reason, mend } = result.check;
    if (state === "failed" && before.check.state !== "failed") {
      logger.error({ check: name, reason, mend }, "a check has failed");
    } else if (state === "ok" && before.check.state === "failed") {
      logger.info({ check: name }, "a check passes again");
    }
    this.#list = [...this.#results.values()].map(({ check }) => check);
    changed();
  }
}

function remembered<T>(memory: Map<unknown, unknown>, key: unknown, make: () => T): T {
  if (!memory.has(key)) {
    memory.set(key, make());
  }
  return memory.get(key) as T;
}

async function outcomeOf(probe: Probe, facts: Facts): Promise<Outcome> {
  try {
    const failure = await probe.look(facts);
    return failure === null ? { kind: "ok" } : { kind: "failed", failure };
  } catch (error) {
    if (error instanceof Inconclusive) {
      return { kind: "inconclusive", reason: error.message };
    }
    return { kind: "notMade", reason: messageOf(error), isExpected: error instanceof NotYet };
  }
}
