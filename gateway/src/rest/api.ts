/** From a request to its answer. An error means that nothing was committed, unless its code is 08007. */
import {
  type Answer,
  databaseErrorAnswer,
  isTooLarge,
  plan,
  type Request,
  type Rows,
  type Statement,
  type Work,
} from "@quorate/rest";
import pg from "pg";
import type { Cancellation } from "./cancellation.ts";
import type { Counts } from "./counts.ts";
import { type Line, plain } from "./line.ts";
import { Lines } from "./lines.ts";
import { MemoryBudget } from "./memory-budget.ts";
import { Refused, refusals } from "./refusals.ts";
import { type Known, SchemaCache } from "./schema-cache.ts";
import { type Script, scriptOf } from "./script.ts";
import type { Setup, Warn } from "./setup.ts";
import type { Caller } from "./tokens.ts";

/** An answer, and what might give a better one. */
type Attempt = { readonly answer: Answer; readonly remedy?: "new schema" | "other server" | undefined };

const unknownNames = /^(42703|42P01|42883)$/;

/** The server has said that the transaction failed. */
const isVerdict = (error: unknown): error is pg.DatabaseError =>
  error instanceof pg.DatabaseError &&
  !/^(FATAL|PANIC)$/.test(error.severity ?? "") &&
  !/^(080|57P0[12]|40003)/.test(error.code ?? "");

export class Api {
  readonly room: MemoryBudget;
  readonly #config: Setup["config"];
  readonly #counts: Counts;
  readonly #warn: Warn;
  readonly #cache: SchemaCache;
  readonly #leader: Lines;
  /** Their own, so that writes which wait for a leader don't hold up reads. */
  readonly #followers: Lines;

  constructor(setup: Setup, counts: Counts, warn: Warn) {
    this.room = new MemoryBudget(setup.config);
    this.#config = setup.config;
    this.#counts = counts;
    this.#warn = warn;
    this.#cache = new SchemaCache(setup, counts, warn);
    this.#leader = new Lines(setup, "leader", warn);
    this.#followers = new Lines(setup, setup.config.read, warn);
  }

  ready(): Promise<unknown> {
    return this.#cache.current();
  }

  async answer(request: Request, caller: Caller, cancellation: Cancellation): Promise<Answer> {
    const known = await cancellation.wait(this.#cache.current());
    const { answer, remedy } = await this.#attempt(this.#config, known, request, caller, cancellation);
    if (remedy === "other server") {
      this.#counts.add("repeated_reads");
      return (await this.#attempt({ ...this.#config, read: "leader" }, known, request, caller, cancellation))
        .answer;
    }
    const fresh = remedy === "new schema" ? await cancellation.wait(this.#cache.fresh()) : known;
    return fresh === known
      ? answer
      : (await this.#attempt(this.#config, fresh, request, caller, cancellation)).answer;
  }

  async #attempt(
    config: Setup["config"],
    known: Known,
    request: Request,
    caller: Caller,
    cancellation: Cancellation,
  ): Promise<Attempt> {
    const work = plan(request, known.schema, { ...config, sharded: known.sharded });
    if (work.kind === "answer") {
      const { answer } = this.room.admit(work);
      const isMiss = answer.status >= 300 && /"code":"(PGRST2|42)/.test(String(answer.body));
      return { answer, remedy: isMiss ? "new schema" : undefined };
    }
    const script = scriptOf(config, request, work, caller, known);
    const lines = script.onFollower ? this.#followers : this.#leader;
    const line = await lines.take(cancellation);
    try {
      line.serve(caller);
      return { answer: await this.#transact(line, script, work, cancellation) };
    } catch (error) {
      if (error instanceof Refused) {
        throw error;
      }
      if (cancellation.reason !== undefined) {
        throw cancellation.reason;
      }
      return this.room.admit(this.#failure(error, script, work, caller));
    } finally {
      void lines.giveBack(line);
    }
  }

  #failure(error: unknown, { onFollower }: Script, { readOnly }: Work, caller: Caller): Attempt {
    // The gateway's own errors name no routine of PostgreSQL.
    if (!isVerdict(error) || (error.code === "40001" && error.routine === undefined)) {
      this.#warn("a request of REST has lost its session or its server", error);
      return { answer: refusals.lost().answer, remedy: readOnly ? "other server" : undefined };
    }
    const { code = "", message, detail, hint } = error;
    if (isTooLarge({ code, message })) {
      return { answer: refusals.answer(this.#config.answerBytes).answer };
    }
    if (code === "57P03") {
      this.#warn("a request of REST got no server", error);
      return { answer: refusals.unavailable().answer, remedy: onFollower ? "other server" : undefined };
    }
    const answer = databaseErrorAnswer({ code, message, detail, hint }, caller.authenticated);
    if (onFollower && (/^(0A|40|55|QR)/.test(code) || unknownNames.test(code))) {
      return { answer, remedy: "other server" };
    }
    return { answer, remedy: unknownNames.test(code) ? "new schema" : undefined };
  }

  async #transact(
    line: Line,
    { begin, onFollower, statements }: Script,
    work: Work,
    cancellation: Cancellation,
  ): Promise<Answer> {
    const run = (batch: readonly Statement[]) => line.run(batch, cancellation, this.#config.answerBytes);
    const commit = work.readOnly
      ? run
      : (batch: readonly Statement[]) => this.#commit(line, batch, cancellation);
    const finish = (results: Rows[]) => work.finish(results.slice(results.length - work.statements.length));
    if (begin === undefined) {
      const finished = finish(await commit(statements));
      if (work.readOnly) {
        return this.room.admit(finished).answer;
      }
      if (finished.commit) {
        return finished.answer;
      }
      this.#warn("a write of REST was committed, but its answer is not valid", finished.answer.body);
      return { status: 204, headers: [], body: "" };
    }
    if (onFollower) {
      await run([plain(begin)]); // alone, because set_config() would send it to the leader
    }
    const finished = finish(await run(onFollower ? statements : [plain(begin), ...statements]));
    this.room.admit(finished);
    await (finished.commit
      ? commit([plain("COMMIT")])
      : run([plain("SET CONSTRAINTS ALL IMMEDIATE"), plain("ROLLBACK")]));
    return finished.answer;
  }

  async #commit(line: Line, batch: readonly Statement[], cancellation: Cancellation): Promise<Rows[]> {
    try {
      return await line.run(batch, cancellation);
    } catch (error) {
      if (isVerdict(error) || error === cancellation.reason) {
        throw error;
      }
      this.#counts.add("unknown_outcomes");
      this.#warn("the outcome of a write of REST is unknown", error);
      throw refusals.unknown();
    }
  }
}
