/**
 * Turns what a client has heard from a gateway into messages for a direct connection, which must give the same answers
 * and store the same rows. Where the gateway has made up an error, the direct connection gets a statement that fails
 * at the same place. Where the outcome was left open, there is one replay for each point at which the server may have
 * stopped. Pure.
 */
import { ClientView } from "./client-view.ts";
import { codeOf, type Exchange, errorOf, statusOf } from "./dialogue.ts";
import * as say from "./messages.ts";
import { controlOf, endsRequest, type Message } from "./messages.ts";

/** A conversation as it went. A string is a change of the schema. */
export type Transcript = {
  readonly events: readonly (Exchange | string)[];
  /** See `Dialogue.ending`. */
  readonly ending: string | undefined;
};

export type Replayed = {
  readonly message: Message;
  /** The exchange whose answers it must get, or with `partly` those before the error. */
  readonly like?: Exchange;
  readonly partly?: true;
  /** The client was told that one of the messages with this mark has committed something. */
  readonly commitsFor?: Exchange | undefined;
};

/** An answer that no replay could explain. */
export class Untrue extends Error {
  readonly at: Exchange | undefined;

  constructor(message: string, at?: Exchange) {
    super(message);
    this.at = at;
  }
}

export type Claim = "nothing" | "something" | "unknown";

/** What an error of the gateway's own says about commits. Undefined: it is no such error. */
export function claimOf(error: string | undefined): Claim | undefined {
  const code = codeOf(error);
  if (error === undefined || !/^(40001|57P0[123]|0800[67])$/.test(code ?? "")) {
    return undefined;
  }
  if (/was committed, wholly or in part|Part of the request was committed/.test(error)) {
    return "something";
  }
  const saysNothing =
    code !== "08007" &&
    /Nothing (of the request )?was committed|was not executed|has committed nothing|No request was in flight|was rolled back/.test(
      error,
    );
  return code === "40001" || code === "57P03" || saysNothing ? "nothing" : "unknown";
}

const isInDoubt = (exchange: Exchange): boolean =>
  ["something", "unknown"].includes(claimOf(errorOf(exchange)) ?? "");

/** It fails in every state, and changes neither a statement nor a portal. */
const failure = say.describePortal("no such portal");

/** Unlike a simple query, these messages leave the unnamed statement alone. */
const aside = (sql: string): Message[] => [
  say.closeStatement("aside"),
  say.parse("aside", sql),
  say.bind("aside", "aside"),
  say.execute("aside"),
  say.closePortal("aside"),
  say.closeStatement("aside"),
  say.sync,
];

const tagsOf = ({ answers }: Exchange): number => answers.filter((line) => line.startsWith("C ")).length;

export class Replay {
  readonly steps: (Replayed | string)[] = [];
  /** For each place of doubt, the number of points at which the server may have stopped. */
  readonly alternatives: number[] = [];
  readonly #choices: readonly number[];
  readonly #view = new ClientView();
  #left: (Exchange | string)[];
  /** A failed Parse or query may or may not have dropped the unnamed statement, depending on how far it got. */
  #unnamedMayBeGone = false;
  #requestHasCommitted = false;
  #causeOfLostBlock: string | undefined;
  /** The names under which the client has tried in vain to prepare a BEGIN. It may count on them all the same. */
  readonly #refusedBegins = new Set<string | undefined>();
  /** The first of its batch to be called committed. The gateway says that of all requests that were lost together. */
  #calledCommitted: Exchange | undefined;

  /** `choices`: for each place of doubt, one of its alternatives; by default the first. */
  constructor({ events, ending }: Transcript, choices: readonly number[]) {
    this.#choices = choices;
    this.#left = [...events];
    for (let next = this.#left[0]; next !== undefined; next = this.#left[0]) {
      if (typeof next === "string") {
        this.steps.push(next);
        this.#left.shift();
      } else if (next.state === "waiting" && ending !== undefined) {
        this.#end(ending);
      } else if (isInDoubt(next) && !this.#repeatsCause(next)) {
        this.#doubt();
      } else if (claimOf(errorOf(next)) !== undefined || this.#isRefusedAsLost(next)) {
        this.#fail();
      } else {
        this.#same(next);
        this.#left.shift();
      }
    }
  }

  #hide(messages: readonly Message[], commitsFor?: Exchange): void {
    this.steps.push(...messages.map((message) => ({ message, commitsFor })));
  }

  /** After a ROLLBACK TO, a lost transaction repeats the error with which it was lost. Nothing runs in it. */
  #repeatsCause(exchange: Exchange): boolean {
    return this.#view.status === "E" && errorOf(exchange) === this.#causeOfLostBlock;
  }

  /** A lost transaction refuses all but ROLLBACK, where PostgreSQL may find another error first, or none. */
  #isRefusedAsLost(exchange: Exchange): boolean {
    const [first = ""] = say.statementsOf(this.#view.sqlOf(exchange.message) ?? "");
    // Only the gateway's version of this error has a hint.
    const isRefused = /\|C25P02\|.*\|H/.test(errorOf(exchange) ?? "");
    const rollsBack = controlOf(first) === "rolls back" && !exchange.message.sql?.includes("syntax error");
    return isRefused && this.#view.status === "E" && !rollsBack;
  }

  #same(exchange: Exchange): void {
    const { message, state } = exchange;
    const view = this.#view;
    const code = codeOf(errorOf(exchange));
    const usesStatement = message.statement !== undefined && (message.type === "B" || message.type === "D");
    const sql = view.sqlOf(message);
    const mayBeGone = message.statement === "" && this.#unnamedMayBeGone;
    // A server connection that lacks the statement must prepare it, and can't do so in a failed transaction.
    const endsFailure = (controlOf(sql ?? "") ?? "begins") !== "begins";
    const isUnprepared = code === "25P02" && view.status === "E" && (mayBeGone || !endsFailure);
    // A direct connection counts the values of a Bind before it notices that a column's type has changed.
    const lacksValues = code === "42804" && sql?.includes("$1") === true && message.values?.length === 0;
    // A failed transaction that has lost its server has no portals whose names could be taken.
    if (message.type === "B" && view.status === "E" && state === "answered" && code === undefined) {
      this.#hide([say.closePortal(message.portal ?? "")]);
    }
    if (usesStatement && ((code === "26000" && mayBeGone) || isUnprepared || lacksValues)) {
      this.#hide([failure]);
    } else if (usesStatement && code === "42P01" && sql !== undefined) {
      // Nor can it prepare the statement after its table has been dropped, which a direct connection may notice only later.
      this.steps.push({ message: say.parse("aside", sql), like: exchange });
    } else if (state !== "ignored") {
      this.steps.push({ message, like: exchange });
    }
    if (message.type === "P" && state === "answered") {
      this.#unnamedMayBeGone &&= message.statement !== "";
      if (code === undefined) {
        this.#refusedBegins.delete(message.statement);
      }
    }
    const commits = exchange.answers.some((line) =>
      /^C (COMMIT|PREPARE TRANSACTION|ROLLBACK PREPARED|CALL)/.test(line),
    );
    this.#requestHasCommitted = statusOf(exchange) === undefined && (this.#requestHasCommitted || commits);
    view.learn(exchange);
    if (view.status !== "E") {
      this.#causeOfLostBlock = undefined;
    }
  }

  /** Takes the messages up to the next ReadyForQuery. */
  #takeRequest(): Exchange[] {
    const end = this.#left.findIndex((each) => typeof each !== "string" && statusOf(each) !== undefined);
    return this.#left.splice(0, end < 0 ? this.#left.length : end + 1) as Exchange[];
  }

  /** The statements of a simple query that were answered before its error have run. */
  #failAt(exchange: Exchange): void {
    const done = this.#view.executedBy(exchange.message).slice(0, tagsOf(exchange));
    if (done.length === 0 || done[0]?.includes("from stdin")) {
      this.#hide([failure, say.sync]);
    } else {
      this.steps.push({
        message: say.query([...done, "select 1/0"].join("; ")),
        like: exchange,
        partly: true,
      });
    }
  }

  #fail(): void {
    const request = this.#takeRequest();
    this.#failAt(request[0] as Exchange);
    this.#leave(request);
  }

  /** Checks the state in which a failed request has left the session, and puts the direct one into that state. */
  #leave(request: readonly Exchange[]): void {
    const first = request[0] as Exchange;
    const status = statusOf(request.at(-1) as Exchange);
    const allowed = this.#statusesAfter(request);
    if (status !== undefined && !allowed.has(status)) {
      const wanted = allowed.has("E") ? "in a failed transaction" : "outside of a transaction";
      throw new Untrue(`after this error the session must be ${wanted}, but its status is ${status}`, first);
    }
    this.#hide(aside("rollback"));
    if (status === "E") {
      this.#hide([...aside("begin"), failure, say.sync]);
    }
    if (tagsOf(first) > 0) {
      this.#view.suppose(first.message, tagsOf(first));
    }
    // The portal of a failed Execute can't be run again.
    if (first.message.type === "E") {
      this.#view.suppose(say.closePortal(first.message.portal ?? ""));
    }
    this.#view.lose(status ?? "I");
    this.#causeOfLostBlock = status === "E" ? (this.#causeOfLostBlock ?? errorOf(first)) : undefined;
    this.#requestHasCommitted = false;
    this.#unnamedMayBeGone ||= request.some(
      ({ message }) => message.type === "Q" || (message.type === "P" && message.statement === ""),
    );
  }

  /**
   * If the failed messages would have left a transaction open, it must have failed, or what the client has sent after
   * them would commit by itself. If they would have ended it, the error may have come before that or at the commit.
   */
  #statusesAfter(request: readonly Exchange[]): Set<string> {
    const view = new ClientView(this.#view);
    const allowed = new Set<string>();
    let wasOpen = view.status !== "I";
    for (const [at, { message, batch }] of request.entries()) {
      // PostgreSQL would have found no such statement, and skipped the rest.
      const mayLack = message.statement === "" && this.#unnamedMayBeGone;
      if (
        "BD".includes(message.type) &&
        message.statement !== undefined &&
        (mayLack || view.sqlOf(message) === undefined)
      ) {
        allowed.add(view.status === "I" ? "I" : "E");
      }
      // PostgreSQL would have refused this name, and skipped the rest.
      if (message.type === "P" && message.statement && view.statements.has(message.statement)) {
        allowed.add(view.status === "I" ? "I" : "E");
      }
      for (const count of view.executedBy(message).keys()) {
        const partial = new ClientView(view);
        partial.suppose(message, count + 1);
        wasOpen ||= partial.status !== "I";
      }
      view.suppose(message);
      if (message.type === "P" && controlOf(message.sql ?? "") === "begins") {
        this.#refusedBegins.add(message.statement);
      }
      wasOpen ||= message.type === "B" && this.#refusedBegins.has(message.statement);
      // The client has sent the next batch after it had seen the error.
      if (request[at + 1]?.batch !== batch && view.status === "I") {
        allowed.add("I");
      }
    }
    return wasOpen ? allowed.add("E") : allowed;
  }

  #doubt(): void {
    const requests = [this.#takeRequest()];
    const first = requests[0]?.[0] as Exchange;
    // This includes the data of a COPY, which stand between two requests.
    const all = requests.flat();
    for (;;) {
      const next = this.#left.find((each) => typeof each === "string" || !"Hdcf".includes(each.message.type));
      if (typeof next !== "object" || !isInDoubt(next)) {
        break;
      }
      const request = this.#takeRequest();
      all.push(...request);
      requests.push(request.slice(request.indexOf(next)));
    }
    const afterData = this.#left.findIndex(
      (each) => typeof each === "string" || !"dcf".includes(each.message.type),
    );
    all.push(...(this.#left.slice(0, Math.max(0, afterData)) as Exchange[]));
    const sent = all.filter(({ batch }) => batch <= this.#batchInFlight(requests));
    const before = new Map(this.#view.statements);
    this.#runSome(sent, claimOf(errorOf(first)) === "something");
    this.#hide(aside("rollback"));
    // Messages without an answer leave no trace in the session, even if they have reached the server.
    for (const name of new Set(
      sent.flatMap(({ message }) => (message.type === "Q" ? "" : (message.statement ?? []))),
    )) {
      const sql = before.get(name);
      this.#hide([say.closeStatement(name), ...(sql === undefined ? [] : [say.parse(name, sql)]), say.sync]);
    }
    for (const request of requests) {
      this.#leave(request);
    }
  }

  /** The data of a COPY, and what follows it, come in a later batch than its statement. */
  #batchInFlight(requests: readonly (readonly Exchange[])[]): number {
    const last = requests.at(-1)?.[0] as Exchange;
    return last.batch + (last.answers.some((line) => line.startsWith("G ")) ? 1 : 0);
  }

  #end(ending: string): void {
    const sent = this.#left.splice(0) as Exchange[];
    const claim = claimOf(ending);
    const breaksCopy = (step: Replayed | string): boolean =>
      typeof step !== "string" && step.like?.answers.at(-1)?.includes("during COPY from stdin") === true;
    if (codeOf(ending) === "08P01" && this.steps.some(breaksCopy)) {
      return; // PostgreSQL ends the session after that error.
    }
    if (claim === undefined) {
      throw new Untrue(`the session ended with ${ending || "no error"}`, sent[0]);
    }
    if (claim === "nothing") {
      this.#failAt(sent[0] as Exchange);
    } else {
      this.#runSome(sent, claim === "something");
    }
  }

  /** The server has run these messages up to one of the points at which something can commit, or none of them. */
  #runSome(exchanges: readonly Exchange[], hasCommitted: boolean): void {
    const sent = exchanges.filter(({ state }) => state !== "ignored");
    const first = sent[0] as Exchange;
    const view = new ClientView(this.#view);
    const runs: Message[][] = [];
    for (const [at, { message }] of sent.entries()) {
      const earlier = sent.slice(0, at).map((each) => each.message);
      const statements = view.executedBy(message);
      const [, values] = /^call public\.twice(\(.*\))$/.exec(statements[0] ?? "") ?? [];
      if (values !== undefined) {
        runs.push([...earlier, ...aside(`insert into public.entries values ${values}`)]);
      }
      for (let count = Math.max(1, at === 0 ? tagsOf(first) : 0); count < statements.length; count++) {
        runs.push([...earlier, say.query([...statements.slice(0, count), "select 1/0"].join("; "))]);
      }
      if (statements[0]?.includes("from stdin") && message.type === "Q") {
        runs.push([
          ...earlier,
          ...sent
            .slice(at, at + 3)
            .map((each) => each.message)
            .filter((each, index) => index === 0 || "dcf".includes(each.type)),
        ]);
      } else if (endsRequest(message) || (message.type === "E" && !statements[0]?.includes("from stdin"))) {
        runs.push([...earlier, message]);
      }
      view.suppose(message);
    }
    const choice = this.#choices[this.alternatives.length] ?? 0;
    this.alternatives.push(runs.length + 1);
    const run = runs.at(-1 - choice);
    if (run === undefined) {
      this.#failAt(first);
    }
    const needsCommit = hasCommitted && !this.#requestHasCommitted;
    if (needsCommit && this.#calledCommitted?.batch !== first.batch) {
      this.#calledCommitted = first;
    }
    // CopyFail ends a COPY whose data hadn't been sent, and is ignored otherwise.
    this.#hide(
      [...(run ?? []), say.copyFail, failure, say.sync],
      needsCommit ? this.#calledCommitted : undefined,
    );
  }
}
