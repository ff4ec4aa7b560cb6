/**
 * Sends each statement to shards and to two plain servers. `plain` leaves out what the shards refuse, so its answers
 * stay comparable. `whole` runs everything, and so shows which answers follow from a refusal.
 */
import type pg from "pg";
import { type Answer, BareSession } from "../lib/bare-session.ts";
import { commandOf } from "../lib/random-requests.ts";
import { areSame, excuseFor, resultOf, shown } from "./answers.ts";

const names = ["sharded", "plain", "whole"] as const;
export type Three<Item> = Readonly<Record<(typeof names)[number], Item>>;

/** `other error`: the shards fail without a refusal, and PostgreSQL succeeds or fails otherwise. */
export const outcomes = [
  "identical",
  "excused",
  "follows from a refusal",
  "refused",
  "other error",
  "wrong",
  "left out",
] as const;

/** `why`: the refusal or the excuse. `fails`: on one PostgreSQL. */
export type Judged = {
  readonly outcome: (typeof outcomes)[number];
  readonly line: number;
  readonly sql: string;
  readonly why?: string;
  readonly detail?: string;
  readonly fails?: boolean;
};

export type Options = {
  /** Some tables are sharded. */
  readonly isSpread: boolean;
  /** Each query has one right answer, so nothing is excused. One that times out on a plain server is left out. */
  readonly isStrict?: boolean;
  /** For each new session. */
  readonly settings?: string;
  readonly isPulled: boolean;
  readonly signal?: AbortSignal;
};

/** A table, and its key. Without a key it becomes a reference table. */
export type Placement = readonly [table: string, key?: string | undefined];

/** The last two: a function's row for another shard, and a statement that the gateway can't follow. */
const refusal = /^(0A000|QR01\d|42P16|53400|23514 .*"quorate_here"|54001 .*to find its shard)/;

export const run = (session: BareSession, sql: string, data?: Buffer): Promise<Answer> =>
  session.run({
    style: "simple",
    binary: false,
    commands: [{ ...commandOf(sql), ordered: true, ...(data && { data: [data] }) }],
  });

export class Trio {
  readonly judged: Judged[] = [];
  readonly #configs: Three<pg.ClientConfig>;
  readonly #options: Options;
  #sessions: Three<BareSession> | undefined;
  #status = "I";

  constructor(configs: Three<pg.ClientConfig>, options: Options) {
    this.#configs = configs;
    this.#options = options;
  }

  async #open(): Promise<Three<BareSession>> {
    this.#options.signal?.throwIfAborted();
    if (this.#sessions === undefined) {
      const open = (config: pg.ClientConfig) =>
        BareSession.open({ ...config, options: this.#options.settings ?? "" });
      const { sharded, plain, whole } = this.#configs;
      this.#sessions = { sharded: await open(sharded), plain: await open(plain), whole: await open(whole) };
      if (this.#options.isPulled) {
        await run(this.#sessions.sharded, "SET quorate.push_down = off");
      }
    }
    return this.#sessions;
  }

  /** The next statement gets new sessions. */
  close(): void {
    for (const session of Object.values(this.#sessions ?? {})) {
      session.close();
    }
    [this.#sessions, this.#status] = [undefined, "I"];
  }

  /** Only the plain server answers, and nothing is counted. */
  async ask(sql: string): Promise<readonly (readonly (string | null)[])[]> {
    return resultOf(await run((await this.#open()).plain, sql)).rows;
  }

  /** On all three, and nothing is counted. */
  async prepare(sql: string): Promise<void> {
    await Promise.all(Object.values(await this.#open()).map((session) => run(session, sql)));
  }

  leaveOut(line: number, sql: string, why: string): void {
    this.judged.push({ outcome: "left out", line, sql, why });
  }

  /** Gives the plain server's answer. */
  async judge(line: number, sql: string, data?: Buffer): Promise<Answer> {
    const sessions = await this.#open();
    const [sharded, whole] = await Promise.all([
      run(sessions.sharded, sql, data),
      run(sessions.whole, sql, data),
    ]);
    if (this.#options.isStrict && whole.error?.code === "57014") {
      this.leaveOut(line, sql, "one PostgreSQL takes too long");
      return whole;
    }
    const why = `${sharded.error?.code} ${sharded.error?.message}`;
    const isRefused = refusal.test(why) && sharded.error?.message !== whole.error?.message;
    const failing = sharded.status === "I" ? "ROLLBACK; SELECT 1 / 0" : "SELECT 1 / 0";
    const plain = await run(sessions.plain, isRefused ? failing : sql, data);
    const note = (outcome: Judged["outcome"], more: Partial<Judged> = {}) =>
      this.judged.push({ outcome, line, sql, fails: whole.error !== undefined, ...more });
    const { isSpread, isStrict } = this.#options;
    if (isRefused) {
      note("refused", { why });
    } else if (areSame(sql, sharded, plain)) {
      const isAsUsual = areSame(sql, plain, whole) || excuseFor(sql, plain, whole, false) !== undefined;
      note(isAsUsual ? "identical" : "follows from a refusal");
    } else {
      const excuse = isStrict ? undefined : excuseFor(sql, sharded, plain, isSpread);
      const detail = `shards: ${shown(sharded, plain)}\nplain:  ${shown(plain, sharded)}`;
      const fault = sharded.error === undefined ? "wrong" : "other error";
      note(excuse === undefined ? fault : "excused", { detail, ...(excuse && { why: excuse }) });
    }
    this.#status = plain.status;
    if (sharded.status.length !== 1) {
      this.close();
    } else if (sharded.status !== plain.status) {
      await Promise.all([run(sessions.sharded, "ROLLBACK"), run(sessions.plain, "ROLLBACK")]);
      this.#status = "I";
    }
    return plain;
  }

  /**
   * All in one transaction. Their rows are taken out meanwhile, because only an empty table can get a place. Keys
   * become NOT NULL on the plain servers, too. Gives the error, if the shards refuse it.
   */
  async place(placements: readonly Placement[], mayHaveRows = false): Promise<string | undefined> {
    const { sharded, plain, whole } = await this.#open();
    const literal = (text: string) => `'${text.replaceAll("'", "''")}'`;
    const calls = placements.map(([table, key]) =>
      key === undefined
        ? `quorate.reference_table(${literal(table)})`
        : `quorate.shard_table(${literal(table)}, ${literal(key)})`,
    );
    const [before, after]: [string[], [string, Buffer][]] = [[], []];
    for (const [table] of mayHaveRows ? placements : []) {
      const lines = (await this.ask(`COPY (TABLE ${table}) TO STDOUT`)).map(([text]) => text?.slice(2));
      if (lines.length > 0) {
        before.unshift(`DELETE FROM ${table}`);
        after.push([`COPY ${table} FROM STDIN`, Buffer.from(lines.join(""), "latin1")]);
      }
    }
    const [begin, commit, rollback] =
      this.#status === "I"
        ? ["BEGIN", "COMMIT", "ROLLBACK"]
        : ["SAVEPOINT judge", "RELEASE judge", "ROLLBACK TO judge; RELEASE judge"];
    const steps = [begin, ...before, `SELECT ${calls.join(", ")}`].map((sql): [string, Buffer?] => [sql]);
    for (const [sql, data] of [...steps, ...after, [commit] as [string, Buffer?]]) {
      const { error } = await run(sharded, sql, data);
      if (error !== undefined) {
        await run(sharded, rollback);
        return `${error.code} ${error.message}`;
      }
    }
    for (const [table, key] of placements.filter(([, each]) => each !== undefined)) {
      const sql = `ALTER TABLE ${table} ALTER "${key}" SET NOT NULL`;
      await Promise.all([run(plain, sql), run(whole, sql)]);
    }
    return undefined;
  }

  /** For a call that only shards have. */
  async declare(sql: string): Promise<string | undefined> {
    const { error } = await run((await this.#open()).sharded, sql);
    return error && `${error.code} ${error.message}`;
  }

  /** The first column that can be a key, that of the primary key if there is one. */
  async keyOf(table: string): Promise<string | undefined> {
    const rows = await this.ask(`SELECT attname FROM pg_attribute
      WHERE attrelid = to_regclass('${table}') AND attnum > 0 AND attgenerated = ''
        AND atttypid = ANY ('{int2,int4,int8,text,varchar,uuid}'::regtype[])
      ORDER BY EXISTS (SELECT FROM pg_index WHERE indrelid = attrelid AND indisunique AND indkey[0] = attnum) DESC, attnum`);
    return rows[0]?.[0] ?? undefined;
  }
}
