/** One transfer with an account on each of two or three shards. Its commit can be held at a step. */
import { poll, sendSignal } from "@quorate/common";
import type pg from "pg";
import { type Known, type Told, toldBy } from "../lib/books.ts";
import type { Followed, Held } from "./proxy.ts";
import type { Hold, Order, State, Step } from "./steps.ts";
import type { Watch } from "./watch.ts";

export type Part = { readonly shard: string; readonly account: number; readonly amount: number };
export type Plan = {
  readonly name: string;
  readonly parts: readonly Part[];
  /** Undefined: it isn't held. */
  readonly step: Step | undefined;
  readonly forge?: ((text: string) => string) | undefined;
};

const changeSql = "update accounts set balance = balance + $2 where id = $1";
const entrySql = "insert into entries (account, amount, transfer) values ($1, $2, $3)";
const stateSql = `select exists (select from pg_prepared_xacts where gid like 'quorate:' || $1 || '%') as prepared,
  (select outcome from quorate.decisions where id = $1)`;
const blockedSql =
  "select from pg_stat_activity where wait_event = 'transactionid' and query like $2 and $1 = any (pg_blocking_pids(pid))";
const unconfirmedSql = "select from pg_stat_activity where wait_event ilike 'quor%' and query like $1";
/** After this time the resolvers have taken a step away. */
const reachMs = 10_000;

export class Transfer implements Followed, Known {
  readonly plan: Plan;
  readonly #watch: Watch;
  readonly #held: Held[] = [];
  #told: Told = "failed";
  #id = "";
  /** Undefined: nothing more is held. */
  #holds: number | undefined = 0;
  #row: pg.PoolClient | undefined;
  #answered: Promise<void> | undefined;
  #decision: "seen" | "unseen" = "unseen";

  constructor(plan: Plan, watch: Watch) {
    this.plan = plan;
    this.#watch = watch;
  }

  /** A decision that the test has seen counts like an acknowledgement. */
  get told(): Told {
    return this.#told === "unknown" && this.#decision === "seen" ? "committed" : this.#told;
  }

  get heard(): Told {
    return this.#told;
  }

  get parts(): number {
    return this.plan.parts.length;
  }

  get forge(): Plan["forge"] {
    return this.plan.forge;
  }

  get #decider(): string {
    const shards = this.plan.parts.map(({ shard }) => shard);
    return shards.includes("s1") ? "s1" : (shards[0] as string);
  }

  // --- for the proxy

  sends(order: Order, _shard: string, id: string): Hold | undefined {
    const { step } = this.plan;
    this.#id = id;
    if (order !== step?.order || this.#holds === undefined) {
      return undefined;
    }
    this.#holds++;
    return step.hold === "both" ? (this.#holds === 1 ? "answer" : "request") : step.hold;
  }

  isHeld(held: Held): void {
    if (this.#holds === undefined) {
      held.letGo(true);
    } else {
      this.#held.push(held);
    }
  }

  // --- for its round

  async book(client: pg.Client): Promise<void> {
    await client.query("begin");
    for (const { account, amount } of this.plan.parts) {
      await client.query(changeSql, [account, amount]);
      await client.query(entrySql, [account, amount, this.plan.name]);
    }
  }

  /** Never rejects. */
  commit(client: pg.Client): Promise<void> {
    this.#told = "unknown";
    this.#answered = client.query("commit").then(
      ({ command }) => {
        this.#told = command === "COMMIT" ? "committed" : "failed";
      },
      (error: unknown) => {
        this.#told = toldBy(error);
      },
    );
    return this.#answered;
  }

  get answered(): Promise<void> | undefined {
    return this.#answered;
  }

  /** Throws if it doesn't get there. */
  async reach(): Promise<void> {
    const step = this.plan.step as Step;
    const holds = step.order === "decide" ? 1 : this.parts - 1;
    await this.#until(() => this.#held.length === holds, 5);
    if (step.obstacle === "row") {
      const pid = await this.hinder();
      if (step.resolver === undefined) {
        this.#letGoTo(this.#decider);
      }
      const values = [pid, step.resolver ? "%quorate.settle%" : "%quorate.decide%"];
      const blocked = async () => (await this.#watch.query(this.#decider, blockedSql, values)).length > 0;
      await this.#until(blocked, step.resolver ? 70 : 5);
    } else if (step.resolver) {
      await this.#until(async () => (await this.#state())?.prepared !== "all", 50);
    }
  }

  async #until(reached: () => boolean | Promise<boolean>, intervalMs: number): Promise<void> {
    await poll(async () => this.#told !== "unknown" || reached(), {
      what: "a step",
      timeoutMs: reachMs,
      intervalMs,
    });
  }

  /** Nobody can decide until `letGo`. Returns the pid that they wait for. */
  async hinder(): Promise<number> {
    this.#watch.hinderedUntilMs.set(this.#id, Infinity);
    this.#row = await this.#watch.pool(this.#decider).connect();
    await this.#row.query("begin");
    const sql = "insert into quorate.decisions values ($1, 0, 'aborted') returning pg_backend_pid() as pid";
    return (await this.#row.query(sql, [this.#id])).rows[0].pid;
  }

  /** The order reaches this shard, whose leader can't send its WAL. `stopped` gets the pids of its walsenders. */
  async withoutQuorum(shard: string, stopped: number[]): Promise<void> {
    for (const { pid } of await this.#watch.query<{ pid: number }>(
      shard,
      "select pid from pg_stat_replication where state <> 'startup'",
    )) {
      stopped.push(pid);
      sendSignal(pid, "SIGSTOP");
    }
    this.#letGoTo(shard);
    const waits = async () => (await this.#watch.query(shard, unconfirmedSql, [`%${this.#id}%`])).length > 0;
    await poll(waits, { what: "a wait for the quorum", timeoutMs: 1_000, intervalMs: 5 });
  }

  #letGoTo(shard: string): void {
    const at = this.#held.findIndex((each) => each.shard === shard);
    this.#held.splice(at, at < 0 ? 0 : 1)[0]?.letGo(true);
  }

  /** Undefined: it has been aborted. */
  async #state(): Promise<State | undefined> {
    type Row = { prepared: boolean; outcome: string | null };
    const asked = this.plan.parts.map(({ shard }) => this.#watch.query<Row>(shard, stateSql, [this.#id]));
    const rows = (await Promise.all(asked)).flat();
    const count = rows.filter(({ prepared }) => prepared).length;
    const outcome = rows.find((row) => row.outcome !== null)?.outcome;
    this.#decision = outcome === "committed" ? "seen" : this.#decision;
    const prepared = count === 0 ? "none" : count === this.parts - 1 ? "all" : "some";
    return outcome === "aborted" ? undefined : { prepared, decided: outcome === "committed" };
  }

  /** By what the shards show, and not by what the proxy has done. */
  async isAtItsStep(): Promise<boolean> {
    const [state, { step }] = [await this.#state(), this.plan];
    return this.#told === "unknown" && state?.prepared === step?.prepared && state?.decided === step?.decided;
  }

  /** `arrives`: asked for each request of a dead gateway that is still on its way. */
  letGo(arrives: () => boolean = () => true): void {
    this.#holds = undefined;
    for (const held of this.#held.splice(0)) {
      held.letGo(arrives());
    }
    this.hinderNoMore();
  }

  hinderNoMore(): void {
    const row = this.#row;
    this.#row = undefined;
    row?.query("rollback").then(
      () => row.release(),
      () => row.release(true),
    );
    if (this.#watch.hinderedUntilMs.get(this.#id) === Infinity) {
      this.#watch.hinderedUntilMs.set(this.#id, Date.now());
    }
  }
}
