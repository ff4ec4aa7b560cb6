/** Sessions that repeat a step until they are stopped, and record what they are told. */
import { codeOf, messageOf, poll, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { Random } from "@quorate/lab/random.ts";
import type pg from "pg";
import type { Operation } from "./history.ts";

export type Step = (client: pg.Client) => Promise<void>;

/** What a client may get while a leader is lost, or while rows change their shard. */
const errorsOfFaults = /^(lost|ECONN\w+|EPIPE|08...|57P0.|40001|40003|QR003)$/;

export class Sessions {
  readonly history: Operation[] = [];
  readonly random: Random;
  /** How often each way of reading or writing has come to its end. */
  readonly counts = new Map<string, number>();
  /** The test is causing a fault, so errors are expected. Wrong answers never are. */
  hasFault = false;
  readonly #urls: readonly string[];
  readonly #ended = new AbortController();
  readonly #running: Promise<void>[] = [];
  #ticks = 0;

  constructor(urls: readonly string[], random: Random) {
    this.#urls = urls;
    this.random = random;
  }

  tick(): number {
    return ++this.#ticks;
  }

  record(operation: Operation, way: string): void {
    this.history.push(operation);
    this.count(way);
  }

  count(way: string): void {
    this.counts.set(way, (this.counts.get(way) ?? 0) + 1);
  }

  /** Sessions take the gateways in turn. `pauseMs`: the maximum between two steps. */
  start(name: string, count: number, pauseMs: number, step: Step): void {
    for (let at = 0; at < count; at++) {
      const url = this.#urls[this.#running.length % this.#urls.length] as string;
      this.#running.push(this.#repeat(name, url, pauseMs, step));
    }
  }

  async #repeat(way: string, url: string, pauseMs: number, step: Step): Promise<void> {
    while (!this.#ended.signal.aborted) {
      await withClient(url, async (client) => {
        while (!this.#ended.signal.aborted) {
          await step(client);
          await sleep(this.random.between(0, pauseMs));
        }
      }).catch((error: unknown) => {
        const code = codeOf(error) ?? "lost";
        if (!(this.hasFault && errorsOfFaults.test(code))) {
          const { detail = "", where = "" } = error as pg.DatabaseError;
          const [now, message] = [this.tick(), `${code} ${messageOf(error)} ${detail} ${where}`.trim()];
          this.history.push({ kind: "error", began: now, ended: now, way, message });
        }
        return sleep(100);
      });
    }
  }

  /** Until each of these ways has been used so many more times. */
  async progress(ways: readonly string[], times: number): Promise<void> {
    const before = new Map(this.counts);
    const left = () => ways.filter((way) => (this.counts.get(way) ?? 0) < (before.get(way) ?? 0) + times);
    const errors = () => this.history.filter(({ kind }) => kind === "error").slice(-3);
    await poll(() => left().length === 0, {
      what: `${times} operations of each kind`,
      timeoutMs: 240_000,
      seen: () => `too few of: ${left().join(", ")}; last errors: ${JSON.stringify(errors())}`,
    });
  }

  async stop(): Promise<void> {
    this.#ended.abort();
    await Promise.all(this.#running);
  }
}

export const rowsOf = async (client: pg.Client, text: string, ...values: unknown[]): Promise<unknown[]> =>
  (await client.query({ text, values, rowMode: "array" })).rows.map(([first]) => first);

/** An error ends the session, and the transaction with it. */
export async function within<Result>(
  client: pg.Client,
  modes: string,
  work: () => Promise<Result>,
): Promise<Result> {
  await client.query(`begin ${modes}`);
  const result = await work();
  await client.query("commit");
  return result;
}

/** Undefined: the transaction has failed with one of these errors, which PostgreSQL could give it, too. */
export async function unless<Result>(
  client: pg.Client,
  codes: RegExp,
  work: Promise<Result>,
): Promise<Result | undefined> {
  try {
    return await work;
  } catch (error) {
    if (!codes.test(codeOf(error) ?? "")) {
      throw error;
    }
    await client.query("rollback");
    return undefined;
  }
}

export const repeatable = "isolation level repeatable read";
export const serializable = "isolation level serializable";
/** Enough for each shard to have some. */
export const tenants: readonly number[] = Array.from({ length: 12 }, (_, at) => at + 1);
