/**
 * Writers on different shards race for the same emails and ids, while leaders are killed and rows move (S6). The control
 * is a table without such an index, whose writers look before they insert.
 * QUORATE_KILLS: how often (default 2). QUORATE_NODES: of each shard, default 3. QUORATE_SEED repeats the choices.
 */
import { poll, sendSignal, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import pg from "pg";
import { test } from "tap";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const [kills, nodes, seed] = [
  setting("KILLS", 2),
  setting("NODES", 3),
  setting("SEED", Date.now() % 1_000_000),
];

const schemaSql = `
  create table users (id bigserial primary key, org int not null, email text not null unique, visits int default 0);
  create table control (org int not null, email text, primary key (org, email));
  select quorate.shard_table('users', 'org'), quorate.shard_table('control', 'org')`;

const racers = 4;
/** Leaves the machine to elections and streams. */
const pauseMs = 40;

class Race {
  /** For each email, how many writers were told that they have it. */
  readonly winners = new Map<string, number>();
  readonly errors = new Map<string, number>();
  rounds = 0;
  readonly #url: string;
  readonly #random = new Random(seed);
  readonly #clients: (pg.Client | undefined)[] = [];
  readonly #done: Promise<void>;
  #lastId = 0;
  #stops = false;

  constructor(url: string) {
    this.#url = url;
    this.#done = this.#run();
  }

  async #run(): Promise<void> {
    for (; !this.#stops; await sleep(pauseMs)) {
      const email = `${this.rounds++}@example.com`;
      await Promise.all(Array.from({ length: racers }, (_, racer) => this.#try(racer, email)));
    }
    await Promise.all(this.#clients.map((client) => client?.end()));
  }

  async #try(racer: number, email: string): Promise<void> {
    try {
      if (this.#clients[racer] === undefined) {
        const client = new pg.Client(this.#url).on("error", () => {});
        this.#clients[racer] = client;
        await client.connect();
      }
      await this.#write(this.#clients[racer], email);
    } catch (error) {
      const { code = "lost" } = error as pg.DatabaseError;
      this.errors.set(code, (this.errors.get(code) ?? 0) + 1);
      await this.#clients[racer]?.query("rollback").catch(() => {
        void this.#clients[racer]?.end().catch(() => {});
        this.#clients[racer] = undefined;
      });
    }
  }

  async #write(client: pg.Client, email: string): Promise<void> {
    const random = this.#random;
    const org = random.whole(1, 1_000);
    if (
      this.rounds % 4 === 0 &&
      (await client.query("select from control where email = $1", [email])).rowCount === 0
    ) {
      await client.query("insert into control values ($1, $2) on conflict do nothing", [org, email]);
    }
    // A given id is one that some shard is about to draw.
    const id = random.chance(0.3) ? this.#lastId + random.whole(1, 3) : "default";
    const rest = random.pick(["", "", "on conflict (email) do nothing"]);
    const isWide = random.chance(0.25);
    await (isWide && client.query(`begin; insert into control values (${org + 1_000}, gen_random_uuid())`));
    const { rows } = await client.query(`insert into users values (${id}, $1, $2) ${rest} returning id`, [
      org,
      email,
    ]);
    await (isWide && client.query("commit"));
    for (const row of rows) {
      this.#lastId = Number(row.id);
      this.winners.set(email, (this.winners.get(email) ?? 0) + 1);
      await client.query("update users set visits = visits + 1 where org = $1 and id = $2", [org, row.id]);
    }
  }

  async progress(): Promise<void> {
    const wanted = this.winners.size + 30;
    await poll(() => this.winners.size >= wanted, { what: "30 more users", timeoutMs: 180_000 });
  }

  stop(): Promise<void> {
    this.#stops = true;
    return this.#done;
  }
}

test(`no duplicate under races, ${kills} kills and a reshard (seed ${seed})`, async (t) => {
  const cluster = await ShardedCluster.start(t, { nodes, most: 3 });
  await cluster.sql(schemaSql);
  const race = new Race(cluster.url);
  t.teardown(() => race.stop());
  const others = () => [...race.errors].filter(([code]) => !/^(23505|40001)$/.test(code));
  await race.progress();
  await (nodes > 1 && cluster.run("switchover", "--shard", "s2"));
  await race.progress();
  t.same(others(), [], "no client has noticed a switchover");

  for (let kill = 0; kill < kills; kill++) {
    const shard = cluster.shard(kill % 2 === 0 ? "s2" : "s1");
    shard.killPostgres(await shard.leader());
    await race.progress();
    await cluster.waitUntilWhole();
  }
  sendSignal(await cluster.gatewayPid(), "SIGKILL");
  await race.progress();

  race.errors.clear();
  await cluster.run("reshard", "split", "s2", "--into", "s2,s3");
  for (const verb of ["switch", "reverse", "switch", "complete"]) {
    await cluster.run("workflow", verb, ...(verb === "complete" ? [] : ["--most-pause", "9s"]));
    await race.progress();
  }
  await race.stop();
  t.same(others(), [], "nor the reshard");
  t.ok(
    (race.errors.get("23505") ?? 0) > 30,
    `${race.errors.get("23505")} writers have lost their race meanwhile`,
  );

  const rowsOf = (sql: string) => withClient(cluster.url, async (client) => (await client.query(sql)).rows);
  const twice = (column: string, table: string) =>
    rowsOf(`select ${column} from ${table} group by 1 having count(*) > 1`);
  t.same(await twice("email", "users"), []);
  t.same(await twice("id", "users"), []);
  const stored = new Set((await rowsOf("select email from users")).map(({ email }) => email));
  t.same(
    [...race.winners].filter(([email, count]) => count > 1 || !stored.has(email)),
    [],
    `each of ${race.winners.size} emails has had one winner, and is there`,
  );
  const doubled = await twice("email", "control");
  t.ok(doubled.length > 0, `the control has ${doubled.length} duplicates`);
  t.ok((await cluster.query("s3", "select from users")).length > 0, "the new shard has rows");
});
