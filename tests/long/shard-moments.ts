/**
 * A bank works through failovers, an added shard, two reshards and a removed shard, with wrong clocks. Then all is lost,
 * and it is restored to random moments (S7). The control cuts each shard by its own clock.
 * QUORATE_MOMENTS: for each phase, default 2. QUORATE_SEED repeats the choices.
 */
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { codeOf, poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { rest } from "@quorate/lab/load/pace.ts";
import { Random } from "@quorate/lab/random.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { setClock, wrongClocksEnvironment } from "@quorate/lab/servers/wrong-clocks.ts";
import { type Test, test } from "tap";
import { accounts, Bank } from "../shards/lib/bank.ts";
import { type Known, mistakesIn, openBooks, readBooks } from "../shards/lib/books.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const seed = setting("SEED", Date.now() % 1_000_000);
const maxSkewMs = 1_500;
/** A clock may have gone from one extreme to the other between two points. */
const errorMs = 2 * maxSkewMs + 100;
const limits = { timeoutMs: 240_000, intervalMs: 500 };

/** When the bank was seen to have begun so many transfers, and which ones to have committed. */
class Diary {
  readonly #bank: Bank;
  readonly #begun: { readonly atMs: number; readonly count: number }[] = [];
  readonly #committedAtMs = new Map<string, number>();
  readonly #timer = setInterval(() => this.#look(), 100);

  constructor(bank: Bank) {
    this.#bank = bank;
  }

  #look(): void {
    const atMs = Date.now();
    this.#begun.push({ atMs, count: this.#bank.told.size });
    for (const [transfer, { told }] of this.#bank.told) {
      void (
        told === "committed" &&
        !this.#committedAtMs.has(transfer) &&
        this.#committedAtMs.set(transfer, atMs)
      );
    }
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  /** What a copy of that moment must have, may have, and must not have. */
  knownAt(momentMs: number): Map<string, Known> {
    const begun =
      this.#begun.find(({ atMs }) => atMs > momentMs + errorMs)?.count ?? Number.POSITIVE_INFINITY;
    return new Map(
      [...this.#bank.told].map(([transfer, known], at) => {
        const isBefore = (this.#committedAtMs.get(transfer) ?? Number.POSITIVE_INFINITY) < momentMs - errorMs;
        const told = isBefore ? "committed" : at >= begun || known.told === "failed" ? "failed" : "unknown";
        return [transfer, { ...known, told }];
      }),
    );
  }
}

/** Gives one unique value to one account after the other, in two transactions. Returns how often. */
async function passToken(url: string, random: Random, signal: AbortSignal): Promise<number> {
  let passes = 0;
  while (!signal.aborted) {
    await withClient(url, async (client) => {
      for (; !signal.aborted; passes++) {
        await client.query("delete from tokens");
        await client.query("insert into tokens values ($1, 'the one')", [random.whole(1, accounts)]);
        await rest(20);
      }
    }).catch(() => rest(100));
  }
  return passes;
}

async function checkCopy(t: Test, copy: ShardedCluster, known: ReadonlyMap<string, Known>): Promise<void> {
  const onAll = async <Row>(sql: string) =>
    (await Promise.all(copy.names.map((shard) => copy.query<Row>(shard, sql)))).flat();
  t.same(await copy.prepared(), []);
  t.same(mistakesIn(await readBooks(copy), accounts, known), [], "whole transfers, of that moment");
  const tokens = await onAll("table tokens");
  t.ok(tokens.length <= 1, `the unique value is there at most once: ${JSON.stringify(tokens)}`);
  const rows = Array.from({ length: accounts }, (_, at) => `(${at + 1}, 'new', 0)`);
  const insert = () =>
    copy.sql(`insert into entries (account, transfer, amount) values ${rows}`).then(
      () => true,
      (error: unknown) => (codeOf(error) === "QR013" ? false : Promise.reject(error)),
    );
  await poll(insert, { what: "blocks of values", ...limits });
  const ids = await onAll<{ id: number; transfer: string }>("select id::float8, transfer from entries");
  const highest = ids.reduce((most, { id, transfer }) => (transfer === "new" ? most : Math.max(most, id)), 0);
  t.same(
    ids.filter(({ id, transfer }) => transfer === "new" && id <= highest),
    [],
    "new ids are above all old ones",
  );
  await t.resolves(copy.sql("alter table entries add note text"), "the copies have one map");
}

/** The transfers of which these copies have one entry, even if all that is prepared is finished in the right way. */
async function halvesByClocks(t: Test, cluster: ShardedCluster, moment: string): Promise<number> {
  const transfers: string[] = [];
  let prepared = 0;
  for (const shard of ["s1", "s2"]) {
    const copy = await TestCluster.prepare(t, { nodes: 1 });
    const place = ["--into", copy.dir, "--base-port", String(copy.basePort), "--nodes", "1"];
    await cluster.run("restore", "--shard", shard, "--to-time", moment, ...place);
    t.has(await quorate("up", "--detach", "--dir", copy.dir), { code: 0 });
    await withClient({ ...copy.superuser(await copy.leader()), options: oneShard }, async (client) => {
      transfers.push(...(await client.query("select transfer from entries")).rows.map((row) => row.transfer));
      prepared += (await client.query("table pg_prepared_xacts")).rows.length;
    });
    await quorate("down", "--dir", copy.dir);
  }
  return [...Map.groupBy(transfers, String).values()].filter(({ length }) => length === 1).length - prepared;
}

test(`a bank is restored to random moments (seed ${seed})`, async (t) => {
  const random = new Random(seed);
  const cluster = await ShardedCluster.prepare(t, { nodes: 3, most: 3 });
  const safe = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(safe, { recursive: true, force: true }));
  chmodSync(safe, 0o777);
  const [settings, secret] = [path.join(safe, "backup.json"), path.join(safe, "secret.json")];
  const repository = { type: "posix", path: path.join(safe, "repository") };
  writeFileSync(settings, JSON.stringify({ repository, archive: { timeoutSeconds: 8 } }));
  Object.assign(process.env, await wrongClocksEnvironment(safe));
  const size = ["--shards", "2", "--nodes", "3", "--base-port", String(cluster.basePort)];
  await cluster.run("up", ...size, "--backup", settings, "--detach");
  writeFileSync(secret, await cluster.run("secret", "backup")); // it is older than s3
  await openBooks(cluster, accounts);
  await cluster.sql("create table tokens (account int not null, token text unique)");
  await cluster.sql("select quorate.shard_table('tokens', 'account')");

  const setClocks = (aheadMs: (shard: string) => number): void => {
    for (const name of cluster.names) {
      const shard = cluster.shard(name);
      for (const id of shard.ids) {
        setClock(paths.node(shard.dir, id), aheadMs(name));
      }
    }
  };
  const untilRestorable = (momentMs: number) =>
    poll(
      async () => {
        const { restorePoint } = JSON.parse(await cluster.run("status", "--json"));
        return Date.parse(restorePoint?.completeUntil ?? "") > momentMs;
      },
      { what: "status to call that moment restorable", ...limits },
    );
  setClocks((shard) => (shard === "s1" ? maxSkewMs : -maxSkewMs));
  const [{ ahead = 0 } = {}] = await cluster.query<{ ahead: number }>(
    "s2",
    `select (extract(epoch from now()) * 1000 - ${Date.now()})::float8 as ahead`,
  );
  t.comment(`s2's clock is ${Math.round(ahead)} ms ahead`);
  const bank = new Bank(cluster.url, random);
  const diary = new Diary(bank);
  const over = new AbortController();
  const passing = passToken(cluster.url, random, over.signal);
  const stop = async (): Promise<void> => {
    over.abort();
    await Promise.all([bank.stop(), passing]);
    diary.stop();
  };
  t.teardown(stop);
  await untilRestorable(Date.now() + errorMs);

  const moments: { readonly phase: string; readonly atMs: number }[] = [];
  const phase = async (name: string, work: () => Promise<unknown>): Promise<void> => {
    const beganMs = Date.now();
    await work();
    await bank.progress();
    for (let left = setting("MOMENTS", 2); left > 0; left--) {
      moments.push({ phase: name, atMs: random.whole(beganMs, Date.now()) });
    }
    setClocks(() => random.between(-maxSkewMs, maxSkewMs));
  };
  const failOver = async (name: string): Promise<void> => {
    const shard = cluster.shard(name);
    const { term } = await shard.waitUntilWhole(limits.timeoutMs);
    shard.killPostgres(await shard.leader());
    const hasNewTerm = async () => (await shard.waitUntilWhole(limits.timeoutMs)).term > term;
    await poll(hasNewTerm, { what: `a new leader of ${name}`, ...limits });
  };
  const reshard = async (...words: string[]): Promise<void> => {
    await cluster.run("reshard", ...words);
    await cluster.run("workflow", "switch", "--most-pause", "9s");
    await bank.progress();
    await cluster.run("workflow", "complete");
  };
  const steadyMs = Date.now();
  await phase("steadily wrong clocks", () => untilRestorable(steadyMs + errorMs));
  await phase("a failover of s2", () => failOver("s2"));
  await phase("a failover of home", () => failOver("s1"));
  await phase("shard add", () => cluster.run("shard", "add", "s3"));
  await phase("a split", () => reshard("split", "s2", "--into", "s2,s3"));
  await phase("a failover of s3", () => failOver("s3"));
  await phase("a merge", () => reshard("merge", "s2,s3", "--into", "s2"));
  await phase("shard remove", () => cluster.run("shard", "remove", "s3"));
  await untilRestorable(Date.now() + errorMs);
  await stop();
  t.comment(
    `${bank.committed} transfers, ${await passing} passes; errors ${JSON.stringify([...bank.errors])}`,
  );

  await t.test("control: cut by their clocks alone, the shards have halves of transfers", async (t) => {
    const halves = await halvesByClocks(t, cluster, new Date(steadyMs).toISOString());
    t.ok(halves > 0, `${halves} halves`);
  });
  await t.test("a branch of a moment", async (t) => {
    const copy = await ShardedCluster.prepare(t);
    const place = ["--into", copy.dir, "--base-port", String(copy.basePort)];
    await cluster.run("branch", "--at", new Date(steadyMs).toISOString(), ...place);
    await checkCopy(t, copy, diary.knownAt(steadyMs));
  });

  await cluster.run("down", "--purge");
  for (const { phase, atMs } of moments) {
    const moment = new Date(atMs).toISOString();
    await t.test(`${moment}, in ${phase}`, async (t) => {
      const copy = await ShardedCluster.prepare(t, { most: 3 });
      const place = ["--into", copy.dir, "--base-port", String(copy.basePort), "--nodes", "1"];
      const restored = await quorate(
        "restore",
        "--to-time",
        moment,
        "--from-backup",
        secret,
        ...place,
        "--json",
      );
      t.comment(restored.stderr);
      t.equal(restored.code, 0);
      t.equal(JSON.parse(restored.stdout).at, moment, "it is the moment, and no point before it");
      await copy.run("up", "--detach");
      await checkCopy(t, copy, diary.knownAt(atMs));
    });
  }
});
