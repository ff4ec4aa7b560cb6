// needs: postgres
/**
 * Workflows on real clusters under a load like TPC-C: two shards become four and two again, and a foreign database is
 * imported. In each workflow but the first ones a process is killed, at one of its steps. QUORATE_WORKFLOWS says how many
 * there are, QUORATE_NODES how many nodes a cluster has, and QUORATE_SEED in which order victims and steps come.
 */
import path from "node:path";
import { messageOf, poll, run, sendSignal, sleep } from "@quorate/common";
import { beginWorkflow } from "@quorate/control/workflows/records.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { tpccSql } from "@quorate/lab/load/tpcc.ts";
import { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import { type Test, test } from "tap";
import { type Begun, steps, untilStep } from "./workflows/killer.ts";
import { Load, receiptsSql } from "./workflows/load.ts";

const workflows = Number(process.env["QUORATE_WORKFLOWS"] ?? 6);
const nodes = Number(process.env["QUORATE_NODES"] ?? 1);
const random = new Random(Number(process.env["QUORATE_SEED"] ?? 1));
/** One without a kill, and each of five victims at each step. Then the clusters are made anew, because their tables grow. */
const mostEach = 1 + 5 * steps.length;

type Site = {
  readonly home: TestCluster;
  readonly load: Load;
  /** Besides those of every cluster. */
  readonly victims: Readonly<Record<string, () => Promise<unknown>>>;
  /** Starts the next workflow, and returns its name. */
  begin(): Promise<string>;
  /** Once it follows. */
  followed(): Promise<void>;
  ended(): Promise<void>;
};

const psql = (bin: string, url: string, input: string) =>
  run(path.join(bin, "psql"), ["-X", "-q", "-v", "ON_ERROR_STOP=1", url], { input });

/** Whatever is asked may fail while a process is dead. `done`: a failure that says that an earlier attempt has got through. */
async function insist(what: string, attempt: () => Promise<unknown>, done?: RegExp): Promise<void> {
  let last = "";
  const failed = (error: unknown): boolean => {
    last = messageOf(error);
    return done?.test(last) === true;
  };
  const limits = { timeoutMs: 240_000, intervalMs: 200 };
  await poll(() => attempt().then(() => true, failed), { what, ...limits, seen: () => last });
}

/** In SQL, because a start of the command line would be a fifth of a workflow's cost. */
const start = (home: TestCluster, call: string, ...values: string[]): Promise<void> =>
  insist(call, () => beginWorkflow(home.open, {}, call, ...values), /under way/);

async function shardsSite(t: Test): Promise<Site> {
  const cluster = await ShardedCluster.start(t, { most: 4, nodes });
  const home = cluster.shard("s1");
  await psql(
    home.bin,
    cluster.url,
    `${tpccSql(true)} ${receiptsSql} SELECT quorate.shard_table('receipts', 'n')`,
  );
  const load = new Load(home.bin, t.testdir());
  t.teardown(() => load.stop());
  await load.start(cluster.url);
  await cluster.run("shard", "add");
  await cluster.run("shard", "add");
  let count = 0;
  return {
    home,
    load,
    victims: {
      async "another shard's leader"() {
        const shard = cluster.shard(random.pick(cluster.names.slice(1)));
        shard.killPostgres(await shard.leader());
      },
    },
    async begin() {
      const into = count++ % 2 === 0 ? ["s1", "s3", "s2", "s4"] : ["s1", "s2"];
      await start(home, "quorate.start_reshard('app', $1)", JSON.stringify({ action: "balance", into }));
      return "reshard-app";
    },
    followed: async () => undefined,
    ended: () => cluster.waitUntilWhole(),
  };
}

async function importSite(t: Test): Promise<Site> {
  const [old, home] = await Promise.all([
    startPostgres(),
    TestCluster.start(t, { asMachines: false, nodes, gateway: true }),
  ]);
  t.teardown(() => old.stop());
  await old.sql(
    "create role admin superuser login password 'a'; create role shop login password 's'; create database model",
  );
  await old.sql(
    `grant all on schema public to shop; set role shop; ${tpccSql(false)} ${receiptsSql} alter table history replica identity full`,
    "model",
  );
  const gateway = new URL((await quorate("url", "--dir", home.dir)).stdout).port;
  const urlOf = (port: number | string): string => `postgresql://shop:s@127.0.0.1:${port}/shop${count}`;
  let count = 0;
  const dir = t.testdir();
  const site = {
    home,
    load: new Load(home.bin, dir),
    victims: {
      "old server": () => old.kill().then(() => old.start()),
    },
    async begin() {
      await old.sql(`create database shop${++count} template model`);
      await site.load.start(urlOf(old.port));
      const database = `shop${count}`;
      const source = { host: "127.0.0.1", port: old.port, user: "admin", database };
      const wish = JSON.stringify({ source, secret: { password: "a" }, database });
      await start(home, "quorate.start_workflow($1, 'import', $1, $2)", database, wish);
      return database;
    },
    followed: () => site.load.start(urlOf(gateway)),
    async ended() {
      await site.load.stop();
      site.load = new Load(home.bin, dir);
      await home.waitUntilWhole();
    },
  };
  t.teardown(() => site.load.stop());
  return site;
}

function victimsOf({ home, victims }: Site): Record<string, (begun: Begun) => unknown> {
  return {
    materializer: ({ pid }) => sendSignal(pid, "SIGKILL"),
    sidecar: ({ node }) => home.killSidecar(node),
    leader: ({ node }) => home.killPostgres(node),
    gateway: async () => sendSignal(await home.gatewayPid(), "SIGKILL"),
    ...victims,
  };
}

/** Both sides are compared after each switch. `before` hears of each. */
async function drive(
  t: Test,
  site: Site,
  verbs: readonly string[],
  before: (verb: string) => void,
): Promise<{ readonly pausesMs: number[]; readonly waitsMs: number[] }> {
  const { home, load } = site;
  before("begin");
  const name = await site.begin();
  let record: pg.QueryResultRow = {};
  const ask = (sql: string, done?: RegExp): Promise<void> => {
    const session = async (client: pg.Client): Promise<void> => {
      await client.query(sql);
      [record] = (await client.query("SELECT * FROM quorate.workflows WHERE name = $1", [name])).rows;
    };
    const leader = async () => ({
      ...home.superuser(await home.leader(), "postgres"),
      statement_timeout: 60_000,
    });
    return insist(sql, async () => withClient(await leader(), session), done);
  };
  const order = (verb: string, done?: RegExp) => ask(`CALL quorate.${verb}_workflow('${name}')`, done);
  await ask(`DO $$ BEGIN
    WHILE (SELECT compared IS NULL FROM quorate.workflows WHERE name = '${name}') LOOP
      COMMIT; PERFORM pg_sleep(0.05); END LOOP; END $$`);
  t.match(record, { compared: "equal" });
  await site.followed();
  const measured = { pausesMs: [] as number[], waitsMs: [] as number[] };
  for (const verb of verbs) {
    before(verb);
    load.longestWaitMs = 0;
    await order(verb);
    measured.pausesMs.push(record["pause_ms"]);
    await load.progress();
    measured.waitsMs.push(Math.round(load.longestWaitMs));
    record = {};
    await order("compare", /differ/);
    t.match(record, { compared: "equal" });
  }
  await order("complete", /it is complete/);
  await load.progress();
  t.same(await load.mistakes(), []);
  return measured;
}

/** Says whether the step has come. Half of the kills wait until it is under way. */
async function killAt(
  home: TestCluster,
  step: string,
  signal: AbortSignal,
  kill?: (begun: Begun) => unknown,
): Promise<boolean> {
  const begun = await untilStep(home, step, signal);
  await sleep(random.below(2) * random.below(40));
  await (begun && kill?.(begun));
  return begun !== undefined;
}

async function campaign(t: Test, site: Site, count: number): Promise<void> {
  const victims = victimsOf(site);
  const kills = random.shuffle(
    Object.keys(victims).flatMap((victim) => steps.map((step) => ({ victim, step }))),
  );
  for (const kill of [undefined, ...kills].slice(0, count)) {
    await t.test(kill === undefined ? "nobody is killed" : `${kill.victim} at ${kill.step}`, async (t) => {
      const over = new AbortController();
      const { load } = site;
      const errors = load.errors.length;
      const goesBack = kill === undefined || random.below(4) === 0;
      const from = goesBack && !/prepare|index/.test(kill?.step ?? "") ? "reverse" : "begin";
      let killed: Promise<boolean> | undefined;
      const before = (verb: string): void => {
        killed ??=
          verb === from && kill !== undefined
            ? killAt(site.home, kill.step, over.signal, victims[kill.victim])
            : undefined;
      };
      const verbs = goesBack ? ["switch", "reverse", "switch"] : ["switch"];
      const measured = await drive(t, site, verbs, before).finally(() => over.abort());
      if (kill === undefined || kill.victim === "materializer") {
        t.same(load.errors.slice(errors), [], "no client has got an error");
      }
      if (kill !== undefined) {
        t.ok(await killed, "the step has come");
      }
      t.comment(
        JSON.stringify({
          ...kill,
          from,
          ...measured,
          errors: [...new Set(load.errors.slice(errors))].slice(0, 2),
        }),
      );
      await site.ended();
    });
    if (!t.passing()) {
      return;
    }
  }
}

for (let left = workflows; left > 0; left -= 2 * mostEach) {
  const count = Math.min(mostEach, Math.ceil(left / 2));
  await test("two shards become four, and two again", async (t) => campaign(t, await shardsSite(t), count));
  await test("a foreign database is imported", async (t) => campaign(t, await importSite(t), count));
}
