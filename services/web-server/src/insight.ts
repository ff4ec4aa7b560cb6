/**
 * Answers the questions about the inside of the database with the operations of the command line. The nodes are asked
 * only when somebody asks here, and however many people do, they share one answer.
 */

import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { indexOrders, tableOrders } from "@quorate/control/insight/live-types.ts";
import { queryOrders } from "@quorate/control/insight/queries-types.ts";
import type { Call } from "@quorate/control/operations/index.ts";
import type { Role } from "@quorate/web/api.ts";
import { freshMs, periodsMs, type Question, type Signal } from "@quorate/web/insight.ts";
import { z } from "zod";
import { recent } from "./recent.ts";

export const questions = Object.keys(freshMs) as readonly Question[];

/** Runs an operation on the whole cluster. */
export type Perform = (call: Call) => Promise<object | undefined>;

const maxRows = 100;
/** The page searches among these. The counts by client cover all sessions. */
const maxSessions = 2_000;
const maxKept = 24;
/** Of one question with different parameters. They are asked one after the other. */
const maxWaiting = 6;

const time = z.string().max(100).exactOptional();
const last = z
  .enum(Object.keys(periodsMs) as (keyof typeof periodsMs)[])
  .default("5min")
  .transform((name) => periodsMs[name]);

function parsed<Shape extends z.ZodRawShape>(shape: Shape, given: unknown) {
  const { data, error } = z.strictObject(shape).safeParse(given);
  if (error !== undefined) {
    throw bad(
      error.issues.map(({ path, message }) => `${path.join(".") || "request"}: ${message}`).join("; "),
    );
  }
  return data;
}

/** The role decides whether literal values are shown. No parameter can change that. */
function callOf(question: Question, given: object, role: Role): Call {
  const hides = role !== "operate";
  switch (question) {
    case "doctor":
    case "locks":
    case "vacuum":
      return { name: question, input: { ...parsed({}, given), hideLiterals: hides } };
    case "sessions":
      return { name: question, input: { ...parsed({}, given), limit: maxSessions, hideLiterals: hides } };
    case "history":
      return {
        name: question,
        input: { ...parsed({ since: time, until: time, moment: time }, given), hideValues: hides },
      };
    case "queries":
      return {
        name: question,
        input: { ...parsed({ last, sort: z.enum(queryOrders).default("time") }, given), limit: maxRows },
      };
    case "tenants":
      return { name: question, input: { ...parsed({ last }, given), limit: maxRows, hideKeys: hides } };
    case "tables":
      return {
        name: question,
        input: { ...parsed({ sort: z.enum(tableOrders).default("size") }, given), limit: maxRows },
      };
    case "indexes":
      return {
        name: question,
        input: { ...parsed({ sort: z.enum(indexOrders).default("size") }, given), limit: maxRows },
      };
    default:
      return question satisfies never;
  }
}

export class Insight {
  readonly #perform: Perform;
  /** By the call as JSON. The one that was used longest ago comes first. */
  readonly #answers = new Map<string, (ageMs: number) => Promise<object>>();
  readonly #queues = new Map<Question, { last: Promise<unknown>; length: number }>();

  constructor(perform: Perform) {
    this.#perform = perform;
  }

  answer(question: Question, parameters: object, role: Role): Promise<object> {
    const call = callOf(question, parameters, role);
    const key = JSON.stringify(call);
    const answer = this.#answers.get(key) ?? recent(() => this.#inTurn(question, call));
    this.#answers.delete(key);
    this.#answers.set(key, answer);
    for (const old of [...this.#answers.keys()].slice(0, -maxKept)) {
      this.#answers.delete(old);
    }
    return answer(freshMs[question]);
  }

  /** Each question has its own queue, so that slow ones about tables don't delay the one about locks. */
  async #inTurn(question: Question, call: Call): Promise<object> {
    const queue = this.#queues.get(question) ?? { last: Promise.resolve(), length: 0 };
    this.#queues.set(question, queue);
    if (queue.length >= maxWaiting) {
      throw cliErrors.error("web_busy", `many different questions about ${question} are waiting: try again`);
    }
    queue.length += 1;
    const result = queue.last.then(() => this.#perform(call));
    queue.last = result
      .catch(() => undefined)
      .then(() => {
        queue.length -= 1;
      });
    return { ...(await result), answeredAt: new Date().toISOString() };
  }

  /** Afterwards nobody gets an answer in which the session still appears as it was. */
  async signal(signal: Signal, body: unknown, by: string): Promise<object> {
    const { id } = parsed({ id: z.string().min(1).max(500) }, body);
    try {
      return (await this.#perform({ name: `session ${signal}`, input: { id, by } })) ?? {};
    } finally {
      this.#answers.clear();
    }
  }
}
