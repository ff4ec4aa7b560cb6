// needs: postgres
// timeout: 30 minutes
/**
 * Writers on different shards race for the same emails and ids, while leaders are killed and rows move (S6). The control
 * is a table without such an index, whose writers look before they insert. Then home loses commits.
 * QUORATE_KILLS: how often (default 2). QUORATE_NODES: of each shard, default 3. QUORATE_SEED repeats the choices.
 */
import path from "node:path";
import { dropSharedMemory, killTree, livePid, poll, sendSignal, sleep } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import { test } from "tap";
import { endedAt } from "../lib/interrupted.ts";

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

/** Not by GROUP BY: each shard would finish the groups of a unique column by itself. */
async function duplicatesOf({ url }: ShardedCluster, column: string, table: string): Promise<string[]> {
  const { rows } = await withClient(url, (client) => client.query(`select ${column} from ${table}`));
  return [...Map.groupBy(rows, (row) => String(row[column]))].flatMap(([value, { length }]) =>
    length > 1 ? value : [],
  );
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
    await cluster.run("workflow", verb, ...(verb === "complete" ? [] : ["--max-pause", "9s"]));
    await race.progress();
  }
  await race.stop();
  t.same(others(), [], "nor the reshard");
  t.ok(
    (race.errors.get("23505") ?? 0) > 30,
    `${race.errors.get("23505")} writers have lost their race meanwhile`,
  );

  const rowsOf = (sql: string) => withClient(cluster.url, async (client) => (await client.query(sql)).rows);
  const twice = (column: string, table: string) => duplicatesOf(cluster, column, table);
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

test("home loses the commit that gave a block of ids to another shard", async (t) => {
  const limits = { timeoutMs: 120_000, intervalMs: 1_000 };
  const cluster = await ShardedCluster.start(t);
  await cluster.run("node", "add", "--shard", "s1");
  await cluster.run("node", "add", "--shard", "s1");
  const home = cluster.shard("s1");
  await cluster.sql(`create table users (id bigserial primary key, org int not null);
    select quorate.shard_table('users', 'org')`);
  await cluster.sql("insert into users select -n, n from generate_series(1, 20) n");
  const orgOn = async (shard: string) => (await cluster.query(shard, "select org from users"))[0]?.["org"];
  const orgs = [await orgOn("s1"), await orgOn("s2")];
  /** Ten rows for each key. Returns the codes of the errors. */
  const draw = async (...keys: unknown[]): Promise<unknown[]> => {
    const codes = new Set<unknown>();
    for (const org of keys.flatMap((key) => Array(10).fill(key))) {
      await cluster.sql(`insert into users (org) values (${org})`).catch(({ code }) => codes.add(code));
    }
    return [...codes];
  };
  const twice = () => duplicatesOf(cluster, "id", "users");

  // These rows come back with the loss, and the mark of s2 doesn't know them.
  await cluster.sql(`insert into users select generate_series(1001, 3000), ${orgs[0]}`);
  const leader = await home.leader();
  const survivor = home.ids.find((id) => id !== leader) as string;
  const last = () =>
    withClient({ ...home.superuser(survivor), options: oneShard }, (client) =>
      client.query("select from users where id = 3000"),
    );
  await poll(async () => (await last()).rowCount === 1, { what: `${survivor} to have them`, ...limits });
  await cluster.run("node", "stop", survivor, "--shard", "s1");
  await cluster.sql("delete from users where id > 0");
  await cluster.query("s1", "vacuum (index_cleanup on) users");
  t.same(await draw(orgs[1]), []);

  // It would start the lost nodes again.
  const supervisor = livePid(paths.supervisorPid(cluster.dir)) as number;
  sendSignal(supervisor, "SIGSTOP");
  try {
    for (const id of home.ids.filter((each) => each !== survivor)) {
      const pids = [home.sidecarPid(id), home.postmasterPid(id)];
      pids.forEach((pid) => void killTree(pid));
      await dropSharedMemory(path.join(paths.node(home.dir, id), "data"));
    }
    await cluster.run("node", "start", survivor, "--shard", "s1");
    const recover = ["cluster", "recover", "--shard", "s1", "--accept-loss"];
    await poll(() => last().catch(() => undefined), { what: `${survivor} to run`, ...limits });

    const open = (is: boolean) =>
      cluster.query("s2", `alter database app allow_connections ${is}`, "postgres");
    await open(false);
    t.match(await cluster.try(...recover), {
      code: 1,
      stdout: /MAY BE LOST/,
      stderr: /s2 may have ids.*Nothing was changed/,
    });
    await open(true);

    t.equal(await endedAt(1, [...recover, "--dir", cluster.dir]), "SIGKILL");
    await poll(() => twice().catch(() => undefined), { what: "home to serve", ...limits });
    t.same(await draw(...orgs, ...orgs), ["23505"], "without the command, ids collide with an error");
    t.same(await twice(), []);

    t.match(await cluster.run(...recover), /Raising the sequences/);
    t.same(await draw(...orgs), [], "and after it, not at all");
    t.same(await twice(), []);

    // The control: home's sequence goes back into the block of s2, which isn't told.
    const [{ id } = {}] = await cluster.query("s2", "select max(id) as id from users");
    await withClient({ ...home.superuser(survivor), options: asPlainOption }, (client) =>
      client.query("select setval('users_id_seq', $1)", [id]),
    );
    t.same(await draw(...orgs), []);
    t.equal((await twice()).length, 10, "the control has duplicates, and no error");
  } finally {
    sendSignal(supervisor, "SIGCONT");
  }
});
