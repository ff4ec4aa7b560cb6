/** Clients that transfer amounts between the accounts of books.ts, and count their errors. */
import { codeOf, poll, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { rest } from "@quorate/lab/load/pace.ts";
import type { Random } from "@quorate/lab/random.ts";
import { type Known, type Told, toldBy } from "./books.ts";

export const accounts = 40;
const clients = 4;

export class Bank {
  readonly told = new Map<string, Known>();
  readonly errors = new Map<string, number>();
  committed = 0;
  readonly #ended = new AbortController();
  readonly #running: Promise<void>[];
  /** The clients don't rest while somebody waits for them. */
  #waiting: number;
  readonly #restMs: number;

  /** `restMs`: after each statement, so that whatever happens meets open transactions. */
  constructor(url: string, random: Random, { fullLoad = false, restMs = 25 } = {}) {
    this.#restMs = restMs;
    this.#waiting = fullLoad ? 1 : 0;
    this.#running = Array.from({ length: clients }, () => this.#client(url, random));
  }

  async #client(url: string, random: Random): Promise<void> {
    while (!this.#ended.signal.aborted) {
      await withClient(url, async (client) => {
        const query = async (sql: string, values?: unknown[]) => {
          const result = await client.query(sql, values);
          await (this.#waiting === 0 && rest(this.#restMs));
          return result;
        };
        while (!this.#ended.signal.aborted) {
          await this.#transfer(query, random);
        }
      }).catch((error: unknown) => {
        const code = codeOf(error) ?? "lost";
        this.errors.set(code, (this.errors.get(code) ?? 0) + 1);
        return sleep(100);
      });
    }
  }

  /** The lower account comes first, so there are no deadlocks. Either shard may decide. */
  async #transfer(
    query: (sql: string, values?: unknown[]) => Promise<{ command: string }>,
    random: Random,
  ): Promise<void> {
    const transfer = `transfer ${this.told.size}`;
    const tell = (told: Told) => this.told.set(transfer, { told, parts: 2 });
    const low = random.whole(1, accounts - 1);
    const amount = random.whole(1, 50);
    tell("failed");
    await query("begin");
    for (const [account, change] of [
      [low, -amount],
      [random.whole(low + 1, accounts), amount],
    ] as const) {
      await query("update accounts set balance = balance + $2 where id = $1", [account, change]);
      await query("insert into entries (account, transfer, amount) values ($1, $2, $3)", [
        account,
        transfer,
        change,
      ]);
    }
    try {
      if ((await query("commit")).command === "COMMIT") {
        tell("committed");
        this.committed++;
      }
    } catch (error) {
      tell(toldBy(error));
      throw error;
    }
  }

  async progress(): Promise<void> {
    const wanted = this.committed + 5 * clients;
    const seen = () => JSON.stringify([...this.errors]);
    this.#waiting++;
    await poll(() => this.committed >= wanted, { what: "more transfers", timeoutMs: 120_000, seen });
    this.#waiting--;
  }

  async stop(): Promise<void> {
    this.#ended.abort();
    await Promise.all(this.#running);
  }
}
