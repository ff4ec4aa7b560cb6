/** Clients that move money between accounts, and clients that add it up. */
import { codeOf, messageOf, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { Random } from "@quorate/lab/random.ts";
import type pg from "pg";

/** The ids of the accounts of each shard. */
export type Accounts = readonly (readonly number[])[];

const count = (counts: Map<string, number>, key: string) => counts.set(key, (counts.get(key) ?? 0) + 1);

/** Clients that connect again after each error. */
class Clients {
  readonly errors = new Map<string, number>();
  /** The last one of each code. */
  readonly messages = new Map<string, string>();
  readonly #ended = new AbortController();
  readonly #running: Promise<void>[];

  constructor(urls: readonly string[], step: (client: pg.Client) => Promise<void>) {
    this.#running = urls.map(async (url) => {
      while (!this.#ended.signal.aborted) {
        await withClient(url, async (client) => {
          while (!this.#ended.signal.aborted) {
            await step(client);
          }
        }).catch((error: unknown) => {
          const code = codeOf(error) ?? "lost";
          count(this.errors, code);
          this.messages.set(code, messageOf(error));
          return sleep(100);
        });
      }
    });
  }

  async stop(): Promise<void> {
    this.#ended.abort();
    await Promise.all(this.#running);
  }
}

const addSql = "update accounts set balance = balance + $2 where id = $1";

export class Transfers {
  readonly clients: Clients;
  /** Of commits, by the number of their shards. */
  readonly counts = new Map<string, number>();

  /** `pauseMs`: the most between two of one client. */
  constructor(urls: readonly string[], accounts: Accounts, random: Random, pauseMs: number) {
    this.clients = new Clients(urls, async (client) => {
      // In the order of their ids, so there are no deadlocks.
      const ids = random
        .shuffle(accounts.flat())
        .slice(0, random.pick([2, 2, 3]))
        .sort((a, b) => a - b);
      const amount = random.whole(1, 50);
      await client.query(random.chance(0.2) ? "begin; savepoint s" : "begin");
      for (const [at, id] of ids.entries()) {
        await client.query(addSql, [id, at === 0 ? amount * (1 - ids.length) : amount]);
      }
      await client.query("commit");
      count(this.counts, String(accounts.filter((own) => ids.some((id) => own.includes(id))).length));
      await sleep(random.between(0, pauseMs));
    });
  }

  get distributed(): number {
    return [...this.counts].reduce((sum, [shards, commits]) => sum + (shards === "1" ? 0 : commits), 0);
  }
}

const sumSql = "select sum(balance)::int as sum from accounts";

const sumOf = async (client: pg.Client, text = sumSql): Promise<number> =>
  (await client.query(text)).rows[0].sum;

async function within(client: pg.Client, begin: string, read: () => Promise<number>): Promise<number> {
  await client.query(begin);
  const sum = await read();
  await client.query("commit");
  return sum;
}

type Way = (client: pg.Client, accounts: Accounts) => Promise<number>;

export const ways = {
  statement: (client) => sumOf(client),
  "read committed": (client) => within(client, "begin", () => sumOf(client)),
  "repeatable read": (client, accounts) =>
    within(client, "begin isolation level repeatable read read only", async () => {
      let sum = 0;
      for (const ids of accounts) {
        sum += await sumOf(client, `${sumSql} where id in (${ids})`);
      }
      return sum;
    }),
} satisfies Record<string, Way>;

export type WayName = keyof typeof ways;

export class Readers {
  readonly clients: Clients;
  /** By way. */
  readonly counts = new Map<string, number>();
  readonly wrong = new Map<string, number>();
  total = 0;
  slowestMs = 0;

  constructor(urls: readonly string[], accounts: Accounts, right: number, nextWay: () => WayName) {
    this.clients = new Clients(urls, async (client) => {
      const [way, startMs] = [nextWay(), performance.now()];
      const sum = await ways[way](client, accounts);
      this.slowestMs = Math.max(this.slowestMs, performance.now() - startMs);
      this.total++;
      count(this.counts, way);
      void (sum !== right && count(this.wrong, way));
    });
  }
}
