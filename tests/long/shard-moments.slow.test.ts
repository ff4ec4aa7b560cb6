// needs: postgres, alone
// timeout: 60 minutes
/**
 * A bank works through failovers, an added shard, two reshards and a removed shard, with wrong clocks. Then all is lost,
 * and it is restored to random moments (S7). One moment is chosen: a clock has jumped while a unique value and a transfer
 * went from shard to shard. The control cuts each shard there by its own clock.
 * QUORATE_MOMENTS: for each phase, default 1. QUORATE_SEED repeats the choices. QUORATE_BACKUPS: a directory that keeps
 * the backups and their moments. If it has them, only the restores are repeated.
 */
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { codeOf, poll } from "@quorate/common";
import type { PointState } from "@quorate/config/restore-points.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { rest } from "@quorate/lab/load/pace.ts";
import { Random } from "@quorate/lab/random.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { setClock, wrongClocksEnvironment } from "@quorate/lab/servers/wrong-clocks.ts";
import tap, { type Test, test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { accounts, Bank } from "../shards/lib/bank.ts";
import { type Known, mistakesIn, openBooks, readBooks } from "../shards/lib/books.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const seed = setting("SEED", Date.now() % 1_000_000);
const maxSkewMs = 1_500;
/** A clock may have gone from one extreme to the other between two points. */
const errorMs = 2 * maxSkewMs + 100;
const jumpMs = 2 * maxSkewMs;
/** Of points, while the shards end no segments. */
const pointIntervalMs = 60_000;
const limits = { timeoutMs: 240_000, intervalMs: 2_000 };

type Moment = { readonly phase: string; readonly moment: string; readonly known: [string, Known][] };

const kept = process.env["QUORATE_BACKUPS"];
const safe = kept ?? mkdtempSync(path.join(tmpdir(), "quorate-"));
tap.teardown(() => void (kept ?? rmSync(safe, { recursive: true, force: true })));
const [secret, momentsFile] = [path.join(safe, "secret.json"), path.join(safe, "moments.json")];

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

/** Home's clock is ahead meanwhile. Returns a moment after it, and before all that home has committed by that clock. */
async function passDuringJump(cluster: ShardedCluster, setJump: (ms: number) => void): Promise<number> {
  const [{ id: from = 0 } = {}] = await cluster.query<{ id: number }>("s1", "select id from accounts");
  const [{ id: to = 0 } = {}] = await cluster.query<{ id: number }>("s2", "select id from accounts");
  const attempt = () =>
    withClient(cluster.url, async (client) => {
      await client.query("delete from tokens");
      await client.query("insert into tokens values ($1, 'the one')", [from]);
      const beganMs = Date.now();
      setJump(jumpMs);
      await client.query("delete from tokens where account = $1", [from]);
      await client.query("insert into tokens values ($1, 'the one')", [to]);
      await client.query("insert into halves values ($1), ($2)", [from, to]);
      setJump(0);
      const momentMs = Date.now() + 50;
      await poll(() => Date.now() > beganMs + 2 * jumpMs, { what: "the clock to catch up", ...limits });
      return momentMs < beganMs + jumpMs && momentMs;
    });
  return poll(attempt, { what: "three quick commits", ...limits });
}

async function checkCopy(t: Test, copy: ShardedCluster, known: ReadonlyMap<string, Known>): Promise<void> {
  const onAll = async <Row>(sql: string) =>
    (await Promise.all(copy.names.map((shard) => copy.query<Row>(shard, sql)))).flat();
  t.same(await copy.prepared(), []);
  t.same(mistakesIn(await readBooks(copy), accounts, known), [], "whole transfers, of that moment");
  t.equal((await onAll("table halves")).length % 2, 0);
  const tokens = await onAll("table tokens");
  t.ok(tokens.length <= 1, `the unique value is there at most once: ${JSON.stringify(tokens)}`);
  const rows = Array.from({ length: accounts }, (_, at) => `(${at + 1}, 'new', 0)`);
  const insert = () =>
    copy.sql(`insert into entries (account, transfer, amount) values ${rows}`).then(
      () => true,
      (error: unknown) => (codeOf(error) === "QR013" ? false : Promise.reject(error)),
    );
  await poll(insert, { what: "blocks of values", timeoutMs: limits.timeoutMs });
  const ids = await onAll<{ id: number; transfer: string }>("select id::float8, transfer from entries");
  const highest = ids.reduce((most, { id, transfer }) => (transfer === "new" ? most : Math.max(most, id)), 0);
  t.same(
    ids.filter(({ id, transfer }) => transfer === "new" && id <= highest),
    [],
    "new ids are above all old ones",
  );
  await t.resolves(copy.sql("alter table entries add note text"), "the copies have one map");
}

/** The rows of separate copies of both shards. */
async function cutByClocks(t: Test, cluster: ShardedCluster, moment: string) {
  const found = { tokens: 0, halves: 0, pg_prepared_xacts: 0 };
  for (const shard of ["s1", "s2"]) {
    const copy = await TestCluster.prepare(t, { nodes: 1 });
    const place = ["--into", copy.dir, "--base-port", String(copy.basePort), "--nodes", "1"];
    await cluster.run("restore", "--shard", shard, "--to-time", moment, ...place);
    t.has(await quorate("up", "--detach", "--dir", copy.dir), { code: 0 });
    await withClient({ ...copy.superuser(await copy.leader()), options: oneShard }, async (client) => {
      for (const table of ["tokens", "halves", "pg_prepared_xacts"] as const) {
        found[table] += (await client.query(`table ${table}`)).rows.length;
      }
    });
    await quorate("down", "--dir", copy.dir);
  }
  return found;
}

test(`a bank works, and is lost (seed ${seed})`, { skip: existsSync(momentsFile) }, async (t) => {
  const random = new Random(seed);
  const cluster = await ShardedCluster.prepare(t, { nodes: 3, most: 3 });
  chmodSync(safe, 0o777);
  const settings = path.join(safe, "backup.json");
  const repository = { type: "posix", path: path.join(safe, "repository") };
  writeFileSync(settings, JSON.stringify({ repository }));
  Object.assign(process.env, await wrongClocksEnvironment(safe));
  const size = ["--shards", "2", "--nodes", "3", "--base-port", String(cluster.basePort)];
  await cluster.run("up", ...size, "--backup", settings, "--detach");
  writeFileSync(secret, await cluster.run("secret", "backup")); // it is older than s3
  await openBooks(cluster, accounts);
  await cluster.sql("create table tokens (account int primary key, token text unique)");
  await cluster.sql(
    "create table halves (account int, id uuid default gen_random_uuid(), primary key (account, id))",
  );
  await cluster.sql(
    "select quorate.shard_table('tokens', 'account'), quorate.shard_table('halves', 'account')",
  );

  const setClocks = (aheadMs: (shard: string) => number): void => {
    for (const name of cluster.names) {
      const shard = cluster.shard(name);
      for (const id of shard.ids) {
        setClock(paths.node(shard.dir, id), aheadMs(name));
      }
    }
  };
  const pointState = async (): Promise<PointState | null> =>
    JSON.parse(await cluster.run("status", "--json")).restorePoint;
  const pointAfter = (momentMs: number): Promise<number> =>
    poll(
      async () => {
        const atMs = Date.parse((await pointState())?.newest?.at ?? "");
        return atMs > momentMs && atMs;
      },
      { what: "a restore point", ...limits },
    );
  setClocks(() => 0);
  await pointAfter(0);
  const jumpedMs = await passDuringJump(cluster, (ms) => setClocks((shard) => (shard === "s1" ? ms : 0)));
  setClocks((shard) => (shard === "s1" ? 0 : maxSkewMs));
  const bank = new Bank(cluster.url, random);
  const diary = new Diary(bank);
  const moments = [{ phase: "the jump", atMs: jumpedMs }];
  const over = new AbortController();
  const passing = passToken(cluster.url, random, over.signal);
  const stop = async (): Promise<void> => {
    over.abort();
    await Promise.all([bank.stop(), passing]);
    diary.stop();
    const listed = moments.map(
      ({ phase, atMs }): Moment => ({
        phase,
        moment: new Date(atMs).toISOString(),
        known: [...diary.knownAt(atMs)],
      }),
    );
    writeFileSync(momentsFile, JSON.stringify(listed));
  };
  t.teardown(stop);

  const phase = async (name: string, work: () => Promise<unknown>): Promise<void> => {
    const beganMs = Date.now();
    await work();
    await bank.progress();
    for (let left = setting("MOMENTS", 1); left > 0; left--) {
      moments.push({ phase: name, atMs: random.whole(beganMs, Date.now()) });
    }
    t.pass(`${name}: ${Math.round((Date.now() - beganMs) / 1_000)} s`);
    setClocks(() => random.between(-maxSkewMs, maxSkewMs));
  };
  const failOver = async (name: string): Promise<void> => {
    const shard = cluster.shard(name);
    const { term } = await shard.waitUntilWhole(limits.timeoutMs);
    shard.killPostgres(await shard.leader());
    const hasNewTerm = async () => (await shard.waitUntilWhole(limits.timeoutMs)).term > term;
    await poll(hasNewTerm, { what: `a new leader of ${name}`, ...limits });
  };
  const reshard = async (kind: string, ...words: string[]): Promise<void> => {
    await phase(`the copy for a ${kind}`, () => cluster.run("reshard", kind, ...words));
    await phase(`the switch of a ${kind}`, () => cluster.run("workflow", "switch", "--max-pause", "9s"));
    await cluster.run("workflow", "complete");
  };
  const pointAfterSegments = async (): Promise<number> => {
    const nowMs = Date.now();
    await bank.progress();
    await Promise.all(cluster.names.map((shard) => cluster.query(shard, "select pg_switch_wal()")));
    return pointAfter(nowMs);
  };
  await phase("steadily wrong clocks", async () => {
    const firstMs = await pointAfterSegments();
    const gapMs = (await pointAfterSegments()) - firstMs;
    assertWithin(t, gapMs, pointIntervalMs - 5_000, "points follow the archives");
  });
  const steadyMs = Date.now();
  await phase("a failover of s2", () => failOver("s2"));
  await phase("a failover of home", () => failOver("s1"));
  await phase("shard add", () => cluster.run("shard", "add", "s3"));
  await reshard("split", "s2", "--into", "s2,s3");
  await phase("a failover of s3", () => failOver("s3"));
  await reshard("merge", "s2,s3", "--into", "s2");
  await phase("shard remove", () => cluster.run("shard", "remove", "s3"));
  await pointAfterSegments();
  await stop();
  t.comment(
    `${bank.committed} transfers, ${await passing} passes; errors ${JSON.stringify([...bank.errors])}`,
  );

  await t.test("control: cut by their clocks alone", async (t) => {
    const { tokens, halves, pg_prepared_xacts } = await cutByClocks(
      t,
      cluster,
      new Date(jumpedMs).toISOString(),
    );
    t.same([halves % 2, pg_prepared_xacts], [1, 0], "half of a transaction, and nothing to finish");
    t.equal(tokens, 2, "a unique value twice");
  });
  await t.test("a branch of a moment", async (t) => {
    const copy = await ShardedCluster.prepare(t);
    const place = ["--into", copy.dir, "--base-port", String(copy.basePort)];
    await cluster.run("branch", "--at", new Date(steadyMs).toISOString(), ...place);
    await checkCopy(t, copy, diary.knownAt(steadyMs));
  });

  await cluster.run("down", "--purge");
});

const readMoments = (): Moment[] => JSON.parse(readFileSync(momentsFile, "utf8"));

test("it is restored to random moments", async (t) => {
  const moments = readMoments();
  let movedBack = 0;
  t.jobs = 2;
  const restores = moments.map(({ phase, moment, known }) =>
    t.test(`${moment}, in ${phase}`, async (t) => {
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
      await checkCopy(t, copy, new Map(known));
      movedBack += Number(restored.stderr.includes("ends a little before"));
    }),
  );
  await Promise.all(restores);
  t.comment(`${moments.length} moments; in ${movedBack} a cut has moved back`);
});

test("it is restored onto machines", async (t) => {
  const { moment, known } = readMoments().find(({ phase }) => phase === "a failover of home") as Moment;
  const more = ` --from-backup ${secret} --to-time ${moment}`;
  const machines = await LoopbackMachines.start(t, 1, true, undefined, more);
  const add = async () => JSON.parse(await machines.done(1, "shard add --json"));
  await machines.until("home", async () => /closed until s2/.test((await machines.run(1, "status")).stdout));
  await machines.join(2, 1, (await add()).tokens[0]);
  t.match(await add(), { shard: "s2", joined: true });
  // node-postgres takes one host.
  const url = (await machines.done(1, "url")).trim().replace(/(@[^,/]+)[^/]*/, "$1");
  const query = async (_: string, sql: string) => (await withClient(url, (client) => client.query(sql))).rows;
  const books = await readBooks({ names: ["all"], query });
  t.same(
    mistakesIn(books, accounts, new Map(known)),
    [],
    `whole transfers, in ${books.entries.length} entries`,
  );
  t.ok((await query("all", "table tokens")).length <= 1);
  await t.resolves(query("all", "alter table entries add note text"), "the copies have one map");
});
