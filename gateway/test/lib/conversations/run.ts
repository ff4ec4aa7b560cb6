/** Holds many conversations at once, changes the leader among them, judges each one, and counts what has happened. */
import { messageOf, poll } from "@quorate/common";
import { codeOf, errorOf } from "./dialogue.ts";
import { judge } from "./oracles.ts";
import { Play, persist } from "./play.ts";
import type { Reference } from "./reference.ts";
import { claimOf, Untrue } from "./replay.ts";
import { tell } from "./report.ts";
import { type PoolKind, type Script, scriptOf } from "./script.ts";
import { roles, type Stage, setUpSql, tableOf } from "./stage.ts";
import { readStored, type Sql, transactionsIn } from "./stored.ts";

export type RunOptions = {
  /** Each conversation has a seed of its own, from this one upwards. */
  readonly firstSeed: number;
  readonly conversations: number;
  /** They are spread evenly over the conversations. */
  readonly leaderChanges: number;
  /** The number of conversations at once. */
  readonly lanes: number;
  /** No further conversation begins after so many have failed. */
  readonly maxFailures: number;
};

const enoughInFlight = 4;

export class Run {
  /** For each conversation with an untrue answer, its seed, the objection and the messages. */
  readonly failures: string[] = [];
  readonly #counts = new Map<string, number>();
  readonly #stage: Stage;
  readonly #reference: Reference;
  readonly #options: RunOptions;
  readonly #sql: Sql = (text) => persist("the leader to answer", () => this.#stage.sql(text));
  readonly #playing = new Set<Play>();
  readonly #freeRoles = { cut: [...roles.cut], scarce: [...roles.scarce] };
  /** By seed. It must be the same at the end, after all leader changes. */
  readonly #stored = new Map<number, string>();
  #begun = 0;
  #changesBegun = 0;

  constructor(stage: Stage, reference: Reference, options: RunOptions) {
    this.#stage = stage;
    this.#reference = reference;
    this.#options = options;
  }

  get counts(): Record<string, number> {
    const { request, answer, idle } = this.#stage.relay.cuts;
    const cuts = {
      "cuts before the server": request,
      "cuts before the answer": answer,
      "cuts while idle": idle,
    };
    return Object.fromEntries([...this.#counts, ...Object.entries(cuts)].sort());
  }

  #count(what: string, more = 1): void {
    this.#counts.set(what, (this.#counts.get(what) ?? 0) + more);
  }

  get #isStopped(): boolean {
    return this.failures.length >= this.#options.maxFailures;
  }

  async run(): Promise<void> {
    const { lanes } = this.#options;
    await Promise.all([this.#stage.sql(setUpSql(lanes)), this.#reference.sql(setUpSql(lanes))]);
    await Promise.all([
      this.#changeLeaders(),
      ...Array.from({ length: lanes }, (_, lane) => this.#lane(lane)),
    ]);
    const rows = new Map((await this.#sql(transactionsIn("entries"))) as [number, string][]);
    for (const [seed, before] of this.#stored) {
      const after = (rows.get(seed)?.match(/\[.*?\]/g) ?? []).sort().join(" ");
      if (after !== before) {
        this.failures.push(`seed ${seed}: it had stored "${before}", but at the end there is "${after}"`);
      }
    }
  }

  /** The number of conversations that have begun when a leader change is due. */
  #dueAt(change: number): number {
    const { conversations, leaderChanges } = this.#options;
    return Math.floor(((change + 0.5) * conversations) / leaderChanges);
  }

  async #changeLeaders(): Promise<void> {
    for (let change = 0; change < this.#options.leaderChanges; change++) {
      await this.#until("a leader change to be due", () => this.#begun >= this.#dueAt(change));
      if (this.#isStopped) {
        return;
      }
      this.#changesBegun++;
      let inFlight = 0;
      const kind = await this.#stage.changeLeader(async () => {
        const count = () => [...this.#playing].filter((play) => play.isInFlight).length;
        await this.#until("requests in flight", () => count() >= enoughInFlight || !this.#mayBegin);
        inFlight = count();
      });
      this.#count(`leader changes by ${kind}`);
      this.#count("requests in flight at leader changes", inFlight);
      this.#count("leader changes without a request in flight", Number(inFlight === 0));
    }
  }

  async #until(what: string, holds: () => boolean): Promise<void> {
    await poll(() => holds() || this.#isStopped, { what, timeoutMs: 600_000, intervalMs: 20 });
  }

  async #lane(lane: number): Promise<void> {
    const { firstSeed, conversations } = this.#options;
    while (this.#begun < conversations && !this.#isStopped) {
      if (this.#mayBegin) {
        await this.#converse(scriptOf(firstSeed + this.#begun++, tableOf(lane)));
      } else {
        await this.#until("the next leader change", () => this.#mayBegin);
      }
    }
  }

  /** If the cluster is slower than the conversations, they wait, so that some are left for each leader change. */
  get #mayBegin(): boolean {
    const { conversations, leaderChanges } = this.#options;
    return (
      this.#begun < (this.#changesBegun < leaderChanges ? this.#dueAt(this.#changesBegun) : conversations)
    );
  }

  async #takeRole(pool: PoolKind): Promise<string> {
    const take = () => (pool === "shared" ? "shared" : this.#freeRoles[pool].shift());
    return poll(take, { what: "a free role", timeoutMs: 600_000, intervalMs: 20 });
  }

  async #converse(script: Script): Promise<void> {
    const { seed, pool, startup } = script;
    const user = await this.#takeRole(pool);
    const play = new Play(this.#stage, script, user);
    try {
      this.#playing.add(play);
      await play.run().finally(() => {
        this.#playing.delete(play);
        if (pool !== "shared") {
          this.#freeRoles[pool].push(user);
        }
      });
      const stored = await readStored(this.#sql, seed);
      await judge(play, stored, (steps) => this.#reference.replay(seed, { user, ...startup }, steps));
      this.#stored.set(seed, stored.transactions);
    } catch (error) {
      const at = error instanceof Untrue ? error.at : undefined;
      this.failures.push(`seed ${seed}: ${messageOf(error)}\n${tell(script, play, at)}`);
    }
    this.#countAnswers(play);
  }

  #countAnswers({ events, ending }: Play): void {
    const outcomes = { nothing: "nothing committed", something: "was committed", unknown: "outcome unknown" };
    const errors = events.map((event) => (typeof event === "string" ? undefined : errorOf(event)));
    for (const error of [...errors, ending]) {
      const claim = claimOf(error);
      if (claim !== undefined) {
        this.#count(`errors ${codeOf(error)}, ${outcomes[claim]}`);
      }
    }
    const migrations = events.filter((event) => typeof event === "string").length;
    this.#count("conversations");
    this.#count("messages", events.length - migrations);
    this.#count("schema changes", migrations);
  }
}
