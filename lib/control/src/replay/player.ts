/**
 * Runs the statements of a workload on all copies, one at a time and in their recorded order. While a statement waits for
 * another session, the later ones of its own session are held back, and the other sessions go on.
 */
import { hash } from "node:crypto";
import { messageOf } from "@quorate/common";
import {
  type Answer,
  type CopyName,
  Coverage,
  copyNames,
  type Entry,
  judgeAnswers,
  type Leeway,
  type Step,
  Tally,
  type Verdict,
  wayAfter,
} from "@quorate/sharding/replay/index.ts";
import { fingerprintOf } from "@quorate/wire/fingerprint.ts";
import { cliErrors } from "../error-codes.ts";
import { Activity, anyAnswered } from "./activity.ts";
import type { Copies } from "./copies.ts";
import type { Sequences } from "./sequences.ts";
import { type Exchange, ReplaySession } from "./session.ts";

type OnEach<Value> = Readonly<Record<CopyName, Value>>;

/** One statement on all copies. `waited`: the copies on which it has waited for another session. */
type Turn = {
  readonly step: Step;
  readonly exchanges: OnEach<Exchange>;
  readonly waited: readonly CopyName[];
};

/** One recorded session on all copies. */
type Client = { readonly role: string | undefined; readonly sessions: OnEach<ReplaySession> };

/** A log doesn't always say when a session has ended. */
const maxClients = 300;
const maxHeldBack = 1_000;
/** After this time the other copies get the statement too, and their time limits that of the sharded one. */
const headStartMs = 10_000;
const [minLimitMs, limitFactor] = [60_000, 20];
/** How long statements may wait when no other session is left that could release them. */
const lastWaitMs = 30_000;
/** A wait that ends by itself in this time was one for autovacuum, or for the second phase of a commit. */
const briefWaitMs = 2_000;

const unsharded = ["plain", "control"] as const;
/** It puts a transaction block into the failed state. */
const failing = { sql: "SELECT 1 / 0" };

const onEach = <Value>(make: (name: CopyName) => Value): OnEach<Value> => ({
  plain: make("plain"),
  control: make("control"),
  sharded: make("sharded"),
});

const unanswered = ({ exchanges }: Turn): Exchange[] =>
  Object.values(exchanges).filter(({ answer }) => answer === undefined);

export class Player {
  readonly tally = new Tally();
  readonly coverage = new Coverage();
  readonly #copies: Copies;
  readonly #sequences: Sequences;
  readonly #signal: AbortSignal;
  readonly #activity: OnEach<Activity>;
  /** By session. The one that was used last is at the end. */
  readonly #clients = new Map<string, Client>();
  readonly #waiting = new Map<string, Turn>();
  readonly #heldBack: Entry[] = [];
  #longestTurnMs = 0;

  constructor(copies: Copies, sequences: Sequences, signal: AbortSignal) {
    this.#copies = copies;
    this.#sequences = sequences;
    this.#signal = signal;
    this.#activity = onEach((name) => new Activity(copies[name], signal));
  }

  get leeway(): Leeway {
    return {
      hash: (text) => hash("sha1", text, "buffer").readUIntBE(0, 6),
      clockSeconds: 1 + Math.ceil(this.#longestTurnMs / 1_000),
      isDrawnId: (name, value) => this.#sequences.ids.has(name, value),
    };
  }

  /** A statement must have its role. */
  async play(entry: Entry): Promise<void> {
    this.#heldBack.push(entry);
    await this.#goOn();
    while (this.#heldBack.length > maxHeldBack) {
      await this.#release();
    }
  }

  /** Transactions that are still open at the end are rolled back. */
  async finish(): Promise<void> {
    while (this.#waiting.size > 0) {
      await this.#release();
    }
    for (const session of [...this.#clients.keys()]) {
      await this.#endSession(session);
    }
  }

  async #goOn(): Promise<void> {
    for (;;) {
      this.#signal.throwIfAborted();
      await this.#collect();
      const at = this.#heldBack.findIndex(({ session }) => !this.#waiting.has(session));
      const [entry] = at < 0 ? [] : this.#heldBack.splice(at, 1);
      if (entry === undefined) {
        return;
      }
      await (entry.kind === "end" ? this.#endSession(entry.session) : this.#run(entry));
    }
  }

  /** The recording doesn't release a lock in time, so the session that has been silent longest is taken to have ended. */
  async #release(): Promise<void> {
    const idle = [...this.#clients].filter(([session]) => !this.#waiting.has(session));
    const [session] = idle.find(([, { sessions }]) => sessions.plain.status !== "I") ?? idle[0] ?? [];
    if (session !== undefined) {
      await this.#endSession(session);
    } else {
      const open = [...this.#waiting.values()].flatMap(unanswered);
      const startMs = performance.now();
      while (open.every(({ answer }) => answer === undefined) && performance.now() - startMs < lastWaitMs) {
        this.#signal.throwIfAborted();
        await anyAnswered(open, 200);
      }
      const [first = ""] = open.some(({ answer }) => answer !== undefined) ? [] : this.#waiting.keys();
      for (const each of Object.values(this.#clients.get(first)?.sessions ?? {})) {
        each.cancel();
      }
    }
    await this.#goOn();
  }

  async #endSession(session: string): Promise<void> {
    const sessions = Object.values(this.#clients.get(session)?.sessions ?? {});
    this.#clients.delete(session);
    for (const each of sessions) {
      // Unlike the end of a connection, this has released the transaction's locks when it is answered.
      await (each.status === "I" || each.send({ sql: "ROLLBACK" }).answered);
      each.close();
    }
  }

  async #clientOf({ session, role }: Step): Promise<Client> {
    let client = this.#clients.get(session);
    const isClosed = Object.values(client?.sessions ?? {}).some(({ status }) => status === "closed");
    if (client === undefined || client.role !== role || isClosed) {
      await this.#endSession(session);
      const idle = this.#clients.size < maxClients ? [] : [...this.#clients];
      const [oldest] =
        idle.find(([name, { sessions }]) => sessions.plain.status === "I" && !this.#waiting.has(name)) ??
        idle.find(([name]) => !this.#waiting.has(name)) ??
        [];
      await (oldest !== undefined && this.#endSession(oldest));
      const open = (name: CopyName): Promise<ReplaySession> =>
        ReplaySession.open(this.#copies[name].loginOf(role ?? "")).catch((error: unknown) => {
          throw cliErrors.error(
            "refused",
            `the role ${role} can't log in at the ${name === "sharded" ? "sharded" : "unsharded"} copy: ${messageOf(error)}. Choose another role with --role`,
          );
        });
      const [plain, control, sharded] = await Promise.all([open("plain"), open("control"), open("sharded")]);
      client = { role, sessions: { plain, control, sharded } };
    }
    this.#clients.delete(session);
    this.#clients.set(session, client);
    return client;
  }

  /** The sharded copy comes first, so that a statement which it refuses changes nothing in the others. */
  async #run(step: Step): Promise<void> {
    const { sessions } = await this.#clientOf(step);
    const startMs = performance.now();
    const sharded = this.#activity.sharded.watch(sessions.sharded.send(step));
    const isSettled = await this.#activity.sharded.settle(headStartMs);
    const way = wayAfter(step, sharded.answer);
    const exchanges = { sharded, plain: sharded, control: sharded };
    for (const name of unsharded) {
      const session = sessions[name];
      await (way === "undo" && session.status === "I" && session.send({ sql: "BEGIN" }).answered);
      exchanges[name] = this.#activity[name].watch(session.send(way === "skip" ? { sql: "" } : step));
      await this.#activity[name].settle();
    }
    const limitMs = Math.max(minLimitMs, limitFactor * exchanges.plain.ms);
    if (!isSettled && !(await this.#activity.sharded.settle(limitMs - (performance.now() - startMs)))) {
      sessions.sharded.cancel();
      await sharded.answered;
    }
    if (sharded.answer === undefined && exchanges.plain.answer !== undefined) {
      await anyAnswered([sharded], briefWaitMs);
    }
    const waited = copyNames.filter((name) => exchanges[name].answer === undefined && this.#clients.size > 1);
    this.#longestTurnMs = Math.max(this.#longestTurnMs, performance.now() - startMs);
    this.#waiting.set(step.session, { step, exchanges, waited });
  }

  /** Judges the statements that all copies have answered. Each of them may have released others. */
  async #collect(): Promise<void> {
    while (this.#waiting.size > 0) {
      await Promise.all(copyNames.map((name) => this.#activity[name].settle()));
      const turn = [...this.#waiting.values()].find((each) => unanswered(each).length === 0);
      if (turn === undefined) {
        return;
      }
      this.#waiting.delete(turn.step.session);
      await this.#conclude(turn);
    }
  }

  async #conclude({ step, exchanges, waited }: Turn): Promise<void> {
    const answers = onEach((name) => exchanges[name].answer as Answer);
    await this.#alignTransactions(step.session);
    const mayDefine = /\b(create|alter|do|commit)\b/i.test(step.sql);
    const hasDrawn = (mayDefine || !this.#sequences.isEmpty) && (await this.#sequences.align());
    const { leeway } = this;
    // A function may return the id that it has just drawn under any name.
    const isDrawnId: Leeway["isDrawnId"] = (name, value) =>
      leeway.isDrawnId(hasDrawn && /^\s*(select|call)\b/i.test(step.sql) ? "nextval" : name, value);
    const verdict = judgeAnswers(step, answers, { ...leeway, isDrawnId });
    const text = Buffer.from(step.sql);
    const shape = String(fingerprintOf(text, 0, text.length));
    this.tally.add(step, shape, withWaits(verdict, waited));
    this.coverage.add(step, shape, answers.plain);
    if (waited.length === 0 && answers.plain.error === undefined && verdict.kind !== "refused") {
      this.tally.time(step, shape, Math.max(exchanges.plain.ms, exchanges.control.ms), exchanges.sharded.ms);
    }
  }

  /** A transaction that has failed or ended on one copy does so on all, so that one difference doesn't cause many. */
  async #alignTransactions(session: string): Promise<void> {
    const sessions = Object.values(this.#clients.get(session)?.sessions ?? {});
    const states = new Set(sessions.map(({ status }) => status));
    if (states.has("closed")) {
      return this.#endSession(session);
    }
    for (const each of states.size > 1 ? sessions : []) {
      if (each.status !== "I" && (states.has("I") || each.status === "T")) {
        await each.send(states.has("I") ? { sql: "ROLLBACK" } : failing).answered;
      }
    }
  }
}

function withWaits(verdict: Verdict, waited: readonly CopyName[]): Verdict {
  if (verdict.kind === "different" && waited.length > 0) {
    return { ...verdict, reason: `${verdict.reason}, after a wait for another session` };
  }
  const waitsOnlyOnShards = waited.length === 1 && waited[0] === "sharded";
  return waitsOnlyOnShards && (verdict.kind === "same" || verdict.kind === "expected")
    ? { kind: "different", reason: "it waits for another session only on shards", plain: [], sharded: [] }
    : verdict;
}
