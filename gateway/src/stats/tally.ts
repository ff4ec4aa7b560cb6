/** What a worker counts, for the console and /metrics. */
import { FeedTally } from "./feed-metrics.ts";
import { Histogram } from "./histogram.ts";

type Outcome = "committed" | "rolled back" | "unknown";

export class Tally {
  /** From a request's arrival to its last byte. */
  readonly latency = new Histogram();
  readonly feeds = new FeedTally();
  #connections = 0;
  #loginsFailed = 0;
  #followerReads = 0;
  #lateSnapshots = 0;
  #calls = 0;
  #roundTrips = 0;
  readonly #shardCommits = { committed: 0, "rolled back": 0, unknown: 0 };

  /** Of transactions on several shards. */
  get shardCommits(): Readonly<Record<Outcome, number>> {
    return this.#shardCommits;
  }

  shardCommitEnded(outcome: Outcome): void {
    this.#shardCommits[outcome]++;
  }

  /** Attempts at one snapshot over several shards that a shard was late for. */
  get lateSnapshots(): number {
    return this.#lateSnapshots;
  }

  /** Statements that functions and triggers have handed to the gateway. */
  get calls(): number {
    return this.#calls;
  }

  functionCalled(): void {
    this.#calls++;
  }

  snapshotWasLate(): void {
    this.#lateSnapshots++;
  }

  /** Requests that servers have answered, including those of the gateway itself. */
  get roundTrips(): number {
    return this.#roundTrips;
  }

  serverAnswered(): void {
    this.#roundTrips++;
  }

  /** Clients that logged in. */
  get connections(): number {
    return this.#connections;
  }

  connected(): void {
    this.#connections++;
  }

  get loginsFailed(): number {
    return this.#loginsFailed;
  }

  loginFailed(): void {
    this.#loginsFailed++;
  }

  /** Transactions for which a follower was chosen. */
  get followerReads(): number {
    return this.#followerReads;
  }

  followerChosen(): void {
    this.#followerReads++;
  }
}
