/** The same steps for every kind of cluster: it gets its first shard while clients write through one address. */
import { codeOf, poll, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { Run } from "@quorate/lab/clusters/cluster.ts";
import type { Test } from "tap";

export type Growing = {
  /** From before the first shard. */
  readonly url: string;
  readonly quorate: (...words: string[]) => Promise<Run>;
};

const clients = 3;
const restMs = 20;

/** Returns what a command that must succeed has printed. */
export async function done({ quorate }: Growing, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await quorate(...words);
  if (code !== 0) {
    throw new Error(`quorate ${words.join(" ")} failed:\n${stdout}\n${stderr}`);
  }
  return stdout;
}

export const valuesAt = async (url: string, sql: string): Promise<unknown[]> =>
  (await withClient(url, (client) => client.query({ text: sql, rowMode: "array" }))).rows?.flat() ?? [];

/** Clients that insert orders, connect again after an error, and never repeat a request. */
export class Orders {
  readonly #url: string;
  readonly #acknowledged: number[] = [];
  /** By client. */
  readonly #counts = Array<number>(clients).fill(0);
  readonly #errors: string[] = [];
  readonly #ended = new AbortController();
  readonly #running: Promise<void>[];

  private constructor(url: string, other: string) {
    this.#url = url;
    this.#running = Array.from({ length: clients }, (_, at) => this.#client(at, at === 0 ? other : url));
  }

  /** `other`: for one of the clients. */
  static async start(test: Test, url: string, other = url): Promise<Orders> {
    await valuesAt(url, "create table orders (id serial primary key, total int default 1)");
    const orders = new Orders(url, other);
    test.teardown(() => orders.stop());
    return orders;
  }

  async #client(at: number, url: string): Promise<void> {
    while (!this.#ended.signal.aborted) {
      await withClient(url, async (client) => {
        while (!this.#ended.signal.aborted) {
          const { rows } = await client.query("insert into orders default values returning id");
          this.#acknowledged.push(Number(rows[0].id));
          this.#counts[at] = (this.#counts[at] ?? 0) + 1;
          await sleep(restMs); // the pace of the load
        }
      }).catch((error: unknown) => {
        this.#errors.push(`${codeOf(error) ?? "lost"} ${error}`);
        return sleep(restMs);
      });
    }
  }

  /** More orders are acknowledged, and all earlier ones are there. Returns the errors since the last call. */
  async check(test: Test, when: string): Promise<string[]> {
    const wanted = this.#counts.map((count) => count + 10);
    const seen = () => this.#errors.slice(-5).join("\n");
    await poll(() => this.#counts.every((count, at) => count >= (wanted[at] ?? 0)), {
      what: `orders ${when}`,
      timeoutMs: 120_000,
      seen,
    });
    const acknowledged = [...this.#acknowledged];
    const found = new Set((await valuesAt(this.#url, "select id from orders")).map(Number));
    const lost = acknowledged.filter((id) => !found.has(id));
    test.same(lost, [], `no write is lost ${when}`);
    test.equal(new Set(acknowledged).size, acknowledged.length, "no id is given twice");
    return this.#errors.splice(0);
  }

  /** Since the last check. */
  get errorCount(): number {
    return this.#errors.length;
  }

  async stop(): Promise<void> {
    this.#ended.abort();
    await Promise.all(this.#running);
  }
}

/** Each session ends once, with 57P01. A client that is writing at that moment may see only the closed socket. */
export async function shardDatabase(
  test: Test,
  on: Growing,
  orders: Orders,
  ...flags: string[]
): Promise<void> {
  await done(on, "database", "shard", "app", ...flags);
  // Before any other login, at which the gateway would notice it.
  await poll(() => orders.errorCount >= clients, { what: "all sessions to end", timeoutMs: 120_000 });
  const errors = await orders.check(test, "after database shard");
  const isExpected = (line: string): boolean => /^(57P01|lost|EPIPE|ECONNRESET)/.test(line);
  test.ok(errors.length === clients && errors.every(isExpected), "sessions end once", { errors });
}

export async function finishWorkflow(on: Growing, ...start: string[]): Promise<void> {
  await done(on, ...start);
  await done(on, "workflow", "switch", "--max-pause", "20s");
  await done(on, "workflow", "complete");
}

/** After `shard add`. */
export async function spreadOrders(test: Test, on: Growing, orders: Orders): Promise<void> {
  await shardDatabase(test, on, orders);
  await finishWorkflow(on, "move", "orders", "--key", "id");
  test.same(await orders.check(test, "after the move"), []);
  const [count] = await valuesAt(on.url, "select count(*)::int from orders where id < 20");
  const ofShard = async (shard: string): Promise<number> =>
    Number(
      await done(on, "psql", "--shard", shard, "--", "-Atc", "select count(*) from orders where id < 20"),
    );
  const counts = [await ofShard("main"), await ofShard("s2")];
  test.ok(!counts.includes(0) && counts.reduce((a, b) => a + b) === count, `${count} rows are ${counts}`);
  await valuesAt(on.url, "update orders set total = 2 where id < 20"); // a commit on both shards
  await valuesAt(on.url, "create table later (id int primary key)"); // their definitions are equal
}
