/**
 * One distributed commit, with its gateway and its shards' resolvers, under faults that a seed chooses: slow and lost
 * messages, leader changes, a gateway that dies or pauses, decisions that are removed, restored copies of shards.
 */
import { Random } from "@quorate/lab/random.ts";
import { type CommitStep, type InDoubt, type Order, settleAfterMs } from "@quorate/sharding";
import type { Core } from "./bugs.ts";
import { type Answer, Shard } from "./shard.ts";

/** "harmless": only readers that wait, and a copy of a shard that asks. "amnesia": also what makes an outcome unknowable. */
type Weather = "harmless" | "faults" | "amnesia";

const begunMs = 1;
const resolveEveryMs = 250;
const patienceMs = 3_000;
const longestPauseMs = 2 * settleAfterMs;
/** The last fault begins before this. */
const faultsUntilMs = 5_000;
const maxDoubtMs = 5_000;

export type CommitResult = { readonly told: string | undefined; readonly violations: readonly string[] };

class CommitRun {
  readonly #core: Core;
  readonly #random: Random;
  readonly #weather: Weather;
  readonly #shards: readonly Shard[];
  readonly #clusters: readonly string[];
  readonly #queue: { atMs: number; act: () => void }[] = [];
  #nowMs = 0;
  #commit: CommitStep["state"] | undefined;
  /** The gateway does nothing before this. Infinity: it is dead. */
  #pausedUntilMs = 0;
  #healedAtMs = 0;
  #told: string | undefined;
  #releasedEarly = false;

  constructor(core: Core, seed: number) {
    const random = Random.stream(seed, "commit");
    this.#core = core;
    this.#random = random;
    this.#weather = random.pick(["harmless", "faults", "faults", "faults", "amnesia", "amnesia"]);
    this.#shards = Array.from({ length: random.whole(2, 4) }, (_, at) => {
      const failed = this.#weather !== "harmless" && random.chance(0.04);
      return new Shard(`s${at + 1}`, String(at + 1), random.chance(0.85), failed ? "failed" : "open");
    });
    this.#clusters = this.#shards.map(({ cluster }) => cluster);
  }

  run(): CommitResult {
    const random = this.#random;
    for (let left = this.#weather === "harmless" ? 0 : random.whole(1, 4); left > 0; left--) {
      // Most faults hit the few milliseconds that a commit takes.
      this.#after(random.between(0, random.chance(0.75) ? 30 : faultsUntilMs), () => this.#fault());
    }
    for (const shard of this.#shards) {
      this.#after(random.between(0, resolveEveryMs), () => this.#resolveAgainAndAgain(shard));
      this.#after(random.between(0, 30), () => this.#resolve(shard, true));
      this.#after(random.between(0, 30), () => this.#askAsCopy(shard));
    }
    this.#perform(
      this.#core.beginCommit(
        this.#shards.map(({ name, hasId }) => ({ shard: name, hasId })),
        "s2",
      ),
    );
    while (this.#nowMs < Math.max(faultsUntilMs, this.#healedAtMs + maxDoubtMs)) {
      this.#queue.sort((one, other) => other.atMs - one.atMs);
      const { atMs, act } = this.#queue.pop() as { atMs: number; act: () => void };
      this.#nowMs = atMs;
      act();
    }
    return { told: this.#told, violations: this.#violations() };
  }

  #after(delayMs: number, act: () => void): void {
    this.#queue.push({ atMs: this.#nowMs + delayMs, act });
  }

  #troubleFor(durationMs: number): number {
    this.#healedAtMs = Math.max(this.#healedAtMs, this.#nowMs + durationMs);
    return this.#nowMs + durationMs;
  }

  #shard(name: string | undefined): Shard {
    return this.#shards.find((shard) => shard.name === name) as Shard;
  }

  /** Infinity: the message is lost. */
  #delayMs(): number {
    const random = this.#random;
    if (this.#weather === "harmless" || this.#nowMs > faultsUntilMs || random.chance(0.9)) {
      return random.between(0.1, 6);
    }
    this.#troubleFor(longestPauseMs);
    return random.chance(0.4) ? Number.POSITIVE_INFINITY : random.between(0, longestPauseMs);
  }

  #fault(): void {
    const random = this.#random;
    const shard = random.pick(this.#shards);
    const decider = this.#shard(this.#commit?.decider ?? shard.name);
    const usual = ["leader", "leader", "pause", "death"];
    switch (
      random.pick(this.#weather === "amnesia" ? [...usual, "pause", "forget", "forget", "restore"] : usual)
    ) {
      case "leader":
        shard.changeLeader(this.#troubleFor(random.between(0, random.pick([300, 4 * patienceMs]))));
        return;
      case "pause":
        this.#pausedUntilMs = Math.max(
          this.#pausedUntilMs,
          this.#troubleFor(random.between(0, longestPauseMs)),
        );
        return;
      case "death":
        this.#pausedUntilMs = Number.POSITIVE_INFINITY;
        this.#troubleFor(0);
        for (const each of this.#shards) {
          each.disconnect();
        }
        return;
      case "forget":
        decider.forget(begunMs + 1);
        return;
      default:
        // Its archive ends before the decision. Its own rows are lost with it, which is not the commit's fault.
        decider.changeLeader(this.#troubleFor(100));
        decider.cluster = "99";
        decider.row = undefined;
    }
  }

  #doubtOf(participant: Shard): InDoubt {
    const clusterOf = (shard: Shard): string => this.#clusters[this.#shards.indexOf(shard)] ?? "";
    return {
      id: "0".repeat(32),
      begunMs,
      decider: clusterOf(this.#shard(this.#commit?.decider ?? participant.name)),
      participant: clusterOf(participant),
    };
  }

  #perform({ state, effects }: CommitStep): void {
    this.#commit = state;
    for (const effect of effects) {
      if (effect.kind === "tell") {
        this.#told = effect.outcome;
      } else {
        this.#send(effect.order, this.#shard(effect.shard));
      }
    }
  }

  #send(order: Order, shard: Shard): void {
    let answered = false;
    const answer = (given: Answer): void => {
      if (this.#nowMs < this.#pausedUntilMs) {
        this.#after(this.#pausedUntilMs - this.#nowMs, () => answer(given));
      } else if (!answered && this.#commit !== undefined) {
        answered = true;
        this.#perform(this.#core.stepCommit(this.#commit, { ...given, shard: shard.name }));
      }
    };
    this.#after(patienceMs, () => {
      if (!answered) {
        // The gateway closes the connection, but the server may get the order first.
        this.#after(Math.min(this.#delayMs(), longestPauseMs), () => shard.disconnect());
        answer({ kind: "lost" });
      }
    });
    this.#after(this.#delayMs(), () => {
      if (this.#nowMs >= shard.downUntilMs) {
        this.#releasedEarly ||=
          order === "release" && this.#shards.some(({ hasId, branch }) => hasId && branch !== "committed");
        const given = shard.carryOut(this.#core, order, this.#doubtOf(shard), this.#nowMs);
        this.#after(this.#delayMs(), () => answer(given));
      }
    });
  }

  #resolveAgainAndAgain(shard: Shard): void {
    this.#resolve(shard, shard.term > 1);
    this.#after(resolveEveryMs, () => this.#resolveAgainAndAgain(shard));
  }

  #resolve(shard: Shard, urgent: boolean): void {
    const { doubt, branch, term } = shard;
    const question = this.#core.questionFor(this.#nowMs - shard.seenAtMs, urgent);
    if (
      doubt === undefined ||
      branch !== "prepared" ||
      question === undefined ||
      this.#nowMs < shard.downUntilMs
    ) {
      return;
    }
    const decider = this.#shard(this.#commit?.decider);
    this.#after(this.#delayMs(), () => {
      const verdict =
        this.#nowMs < decider.downUntilMs
          ? "undecided"
          : decider.verdict(this.#core, doubt, question, shard.cluster);
      if (verdict === "committed" || verdict === "aborted") {
        this.#after(this.#delayMs(), () => shard.term === term && shard.finish(verdict === "committed"));
      }
    });
  }

  /** A restored copy has the prepared transaction, too, and thinks it old. */
  #askAsCopy({ doubt }: Shard): void {
    if (doubt !== undefined) {
      this.#shard(this.#commit?.decider).verdict(this.#core, doubt, "settle", "98");
    }
  }

  #violations(): string[] {
    const told = this.#told;
    const has = (branch: string, shards = this.#shards): boolean =>
      shards.some((shard) => shard.branch === branch);
    const writers = this.#shards.filter(({ hasId }) => hasId);
    const decider = this.#commit?.decider === undefined ? undefined : this.#shard(this.#commit.decider);
    const knowable =
      decider === undefined || (decider.keptSinceMs === 0 && this.#clusters.includes(decider.cluster));
    return [
      has("committed", writers) &&
        has("aborted", writers) &&
        "S3: it is committed on one shard, and aborted on another",
      told === "committed" &&
        has("aborted", writers) &&
        "the client was told of a commit that a shard has aborted",
      has("committed", writers) &&
        this.#shards.some(({ hasId, confirmed }) => !hasId && !confirmed) &&
        "it is committed, but what it read may have been out of date",
      this.#weather === "harmless" &&
        this.#releasedEarly &&
        "locks were released before the rows that they guard were committed",
      told === "rolled back" &&
        has("committed", writers) &&
        "the client was told of a rollback, but it is committed",
      knowable && has("prepared") && `it is still in doubt ${maxDoubtMs} ms after the last fault`,
      this.#weather === "harmless" && told !== "committed" && "it was aborted although nothing failed",
    ].filter((violation) => violation !== false);
  }
}

export const runCommit = (core: Core, seed: number): CommitResult => new CommitRun(core, seed).run();
