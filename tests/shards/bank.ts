/**
 * Transfers between accounts on different shards, while the gateway and the leaders are killed (S3).
 * QUORATE_KILLS: how often (default 6). QUORATE_SHARDS: default 2. QUORATE_NODES: of each shard, default 3.
 * QUORATE_SEED repeats the choices.
 */
import { codeOf, poll, sendSignal, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { untilResolved } from "./lib/by-hand.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const kills = setting("KILLS", 6);
const seed = setting("SEED", Date.now() % 1_000_000);
const accounts = 40;
const clients = 4;
const opening = 1_000;
const mostInDoubtMs = 5_000;

type Account = { readonly id: number; readonly balance: number };
type Entry = { readonly account: number; readonly transfer: number; readonly amount: number };
type Books = { readonly accounts: readonly Account[]; readonly entries: readonly Entry[] };
/** What a client knows of a transfer. */
type Told = "committed" | "failed" | "unknown";

function mistakesIn(books: Books, told: ReadonlyMap<number, Told>): string[] {
  const sum = (amounts: readonly number[]): number => amounts.reduce((a, b) => a + b, 0);
  const ofTransfer = Map.groupBy(books.entries, ({ transfer }) => transfer);
  const ofAccount = Map.groupBy(books.entries, ({ account }) => account);
  const total = sum(books.accounts.map(({ balance }) => balance));
  return [
    total !== accounts * opening && `the sum is ${total}`,
    ...books.accounts.map(({ id, balance }) => {
      const booked = sum((ofAccount.get(id) ?? []).map(({ amount }) => amount));
      return balance !== opening + booked && `account ${id} differs from its entries`;
    }),
    ...[...told].map(([transfer, outcome]) => {
      const found = ofTransfer.get(transfer)?.length ?? 0;
      const allowed = { committed: [2], failed: [0], unknown: [0, 2] }[outcome];
      return !allowed.includes(found) && `transfer ${transfer} (${outcome}) has ${found} entries`;
    }),
  ].filter((mistake) => mistake !== false);
}

async function readBooks(cluster: ShardedCluster): Promise<Books> {
  const all = async <Row>(table: string) =>
    (await Promise.all(cluster.names.map((shard) => cluster.query<Row>(shard, `table ${table}`)))).flat();
  return { accounts: await all("accounts"), entries: await all("entries") };
}

/** These leave open what became of a COMMIT. Any other error of the gateway says that it failed. */
const isOpen = (code: string | undefined): boolean =>
  code === undefined || !/^[\dA-Z]{5}$/.test(code) || /^(08|57P|40003|EPIPE)/.test(code);

class Bank {
  readonly told = new Map<number, Told>();
  readonly errors = new Map<string, number>();
  committed = 0;
  readonly #ended = new AbortController();
  readonly #running: Promise<void>[];

  constructor(url: string, random: Random) {
    this.#running = Array.from({ length: clients }, () => this.#client(url, random));
  }

  async #client(url: string, random: Random): Promise<void> {
    while (!this.#ended.signal.aborted) {
      await withClient(url, async (client) => {
        while (!this.#ended.signal.aborted) {
          await this.#transfer((sql, values) => client.query(sql, values), random);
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
    query: (sql: string, values?: number[]) => Promise<{ command: string }>,
    random: Random,
  ): Promise<void> {
    const transfer = this.told.size;
    const low = random.whole(1, accounts - 1);
    const amount = random.whole(1, 50);
    this.told.set(transfer, "failed");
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
        this.told.set(transfer, "committed");
        this.committed++;
      }
    } catch (error) {
      this.told.set(transfer, isOpen(codeOf(error)) ? "unknown" : "failed");
      throw error;
    }
  }

  async progress(): Promise<void> {
    const wanted = this.committed + 5 * clients;
    const seen = () => JSON.stringify([...this.errors]);
    await poll(() => this.committed >= wanted, { what: "more transfers", timeoutMs: 120_000, seen });
  }

  async stop(): Promise<void> {
    this.#ended.abort();
    await Promise.all(this.#running);
  }
}

test(`a bank survives ${kills} kills during commits (seed ${seed})`, async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: setting("SHARDS", 2), nodes: setting("NODES", 3) });
  await withClient(cluster.url, async (client) => {
    for (const sql of [
      "create table accounts (id int primary key, balance int not null)",
      "create table entries (account int not null references accounts, id bigserial, transfer int, amount int, primary key (account, id))",
      "select quorate.shard_table('accounts', 'id'), quorate.shard_table('entries', 'account')",
      `insert into accounts values ${Array.from({ length: accounts }, (_, at) => `(${at + 1}, ${opening})`)}`,
    ]) {
      await client.query(sql);
    }
  });
  const random = new Random(seed);
  const bank = new Bank(cluster.url, random);
  t.teardown(() => bank.stop());
  const victims = ["gateway", "leader", "both"] as const;
  let slowestMs = 0;
  for (let kill = 0; kill < kills; kill++) {
    await bank.progress();
    const victim = victims[kill % victims.length];
    const shard = cluster.shard(random.pick(cluster.names));
    const leader = await shard.leader();
    const gateway = await cluster.gatewayPid();
    const prepared = () =>
      poll(() => cluster.prepared().catch(() => undefined), { what: "all leaders", timeoutMs: 120_000 });
    // The gateway stands still for a moment, so that the kill surely meets a prepared transaction.
    const frozenInCommit = async (): Promise<boolean> => {
      sendSignal(gateway, "SIGSTOP");
      const found = (await prepared()).length > 0;
      if (!found) {
        sendSignal(gateway, "SIGCONT");
      }
      return found;
    };
    await poll(frozenInCommit, { what: "a commit on several shards", timeoutMs: 120_000, intervalMs: 100 });
    if (victim !== "gateway") {
      shard.killPostgres(leader);
    }
    sendSignal(gateway, victim === "leader" ? "SIGCONT" : "SIGKILL");
    const old = new Set(await prepared());
    const sinceMs = performance.now();
    await poll(async () => !(await prepared()).some((name) => old.has(name)), {
      what: "the resolvers",
      timeoutMs: 120_000,
    });
    slowestMs = Math.max(slowestMs, performance.now() - sinceMs);
    await cluster.waitUntilWhole();
  }
  for (const shard of cluster.shard("s1").ids.length > 1 ? cluster.names : []) {
    await bank.progress();
    // It gives up if a running transaction waits, on another shard, for one that is held.
    const switched = async () => (await cluster.try("switchover", "--shard", shard)).code === 0;
    await poll(switched, { what: `a switchover of ${shard}`, timeoutMs: 120_000 });
  }
  await bank.progress();
  await bank.stop();
  await untilResolved(cluster);

  const books = await readBooks(cluster);
  const unknown = [...bank.told.values()].filter((told) => told === "unknown").length;
  const logs = cluster.names
    .map((name) => cluster.shard(name))
    .flatMap((shard) => shard.ids.map((id) => shard.log(id, "sidecar")))
    .join();
  const resolved = ["committed", "aborted"].map((outcome) => logs.split(`"outcome":"${outcome}"`).length - 1);
  t.ok(
    resolved.some((count) => count > 0),
    `resolvers have committed ${resolved[0]}, and aborted ${resolved[1]}`,
  );
  t.comment(`${bank.committed} committed, ${unknown} unknown; errors ${JSON.stringify([...bank.errors])}`);
  t.same(mistakesIn(books, bank.told), []);
  t.ok(
    slowestMs < mostInDoubtMs,
    `in doubt for at most ${Math.round(slowestMs)} ms once all shards had leaders`,
  );
  for (const shard of cluster.names) {
    t.not((await cluster.query(shard, "select from entries limit 1")).length, 0, `${shard} took part`);
  }
  const [lost] = books.entries;
  const half = { ...books, entries: books.entries.slice(1) };
  t.match(
    mistakesIn(half, bank.told),
    [/differs from its entries/, `transfer ${lost?.transfer} `],
    "control",
  );
});
