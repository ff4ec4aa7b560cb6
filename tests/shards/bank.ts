/**
 * Transfers between accounts on different shards, while the gateway and the leaders are killed (S3). Unlike in kills.ts,
 * they wait for each other's locks. Then each shard has a switchover, which no client may notice.
 * QUORATE_KILLS: how often (default 6). QUORATE_SHARDS: default 2. QUORATE_NODES: of each shard, default 3.
 * QUORATE_SEED repeats the choices.
 */
import { codeOf, poll, sendSignal, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { mostInDoubtMs, Watch } from "./kills/watch.ts";
import { type Known, mistakesIn, openBooks, readBooks, type Told, toldBy } from "./lib/books.ts";
import { untilResolved } from "./lib/by-hand.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const kills = setting("KILLS", 6);
const seed = setting("SEED", Date.now() % 1_000_000);
const accounts = 40;
const clients = 4;

class Bank {
  readonly told = new Map<string, Known>();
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
    await poll(() => this.committed >= wanted, { what: "more transfers", timeoutMs: 120_000, seen });
  }

  async stop(): Promise<void> {
    this.#ended.abort();
    await Promise.all(this.#running);
  }
}

test(`a bank survives ${kills} kills during commits (seed ${seed})`, async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: setting("SHARDS", 2), nodes: setting("NODES", 3) });
  await openBooks(cluster, accounts);
  const watch = new Watch(cluster);
  t.teardown(() => watch.close());
  const random = new Random(seed);
  const bank = new Bank(cluster.url, random);
  t.teardown(() => bank.stop());
  const victims = ["gateway", "leader", "both"] as const;
  for (let kill = 0; kill < kills; kill++) {
    await bank.progress();
    const victim = victims[kill % victims.length];
    const name = random.pick(cluster.names);
    const shard = cluster.shard(name);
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
    const term = watch.view(name).leader?.term ?? 0;
    const outageEnds = watch.outage();
    if (victim !== "gateway") {
      shard.killPostgres(leader);
    }
    sendSignal(gateway, victim === "leader" ? "SIGCONT" : "SIGKILL");
    const isBack = () => victim === "gateway" || (watch.view(name).leader?.term ?? 0) > term;
    await poll(isBack, { what: "a new leader", timeoutMs: 120_000, intervalMs: 20 }).finally(outageEnds);
    await watch.untilResolved();
    await cluster.waitUntilWhole();
  }
  for (const shard of cluster.shard("s1").ids.length > 1 ? cluster.names : []) {
    await bank.progress();
    const before = [...bank.errors];
    t.has(
      await cluster.try("switchover", "--shard", shard),
      { code: 0 },
      `a switchover of ${shard} at the first try`,
    );
    await bank.progress();
    t.same([...bank.errors], before, "no client has noticed it");
  }
  await bank.progress();
  await bank.stop();
  await untilResolved(cluster);

  const books = await readBooks(cluster);
  const unknown = [...bank.told.values()].filter(({ told }) => told === "unknown").length;
  const slowestMs = [...watch.inDoubtMs.values()].reduce((a, b) => Math.max(a, b), 0);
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
  t.same(mistakesIn(books, accounts, bank.told), []);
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
    mistakesIn(half, accounts, bank.told),
    [/differs from its entries/, `${lost?.transfer} `],
    "control",
  );
});
