// needs: postgres, other-majors
// timeout: 120 minutes
/**
 * Shards go from PostgreSQL 17 to 18 under transfers: in place, and beside with a way back. Commands and nodes die on the
 * way. Each case runs alone with TAP_GREP.
 */
import { rmSync } from "node:fs";
import path from "node:path";
import { freePortRange, killTree, livePid, poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { twinDir } from "@quorate/config/twin.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import { type Test, test } from "tap";
import { command, inPlace, killNodes, runCommand, steps } from "../lib/in-place.ts";
import { accounts, Bank } from "../shards/lib/bank.ts";
import { mistakesIn, openBooks, readBooks } from "../shards/lib/books.ts";
import { asPods, awaitBackups, onMachines, type Site } from "./sites.ts";

const beside = ["cluster", "upgrade", "--major", "18"];
const patient = "--max-pause=20s";
const thereAndBack = [
  ["--switch", 18],
  ["--reverse", 17],
  ["--switch", 18],
] as const;

/** Something of each kind that the map, an internal trigger or an id must bring along. */
const schemaSql = [
  "create type mood as enum ('sad', 'glad')",
  "create table countries (code text primary key); select quorate.reference_table('countries')",
  "insert into countries values ('de')",
  `create table people (gone int, key int not null, id bigserial primary key, email text unique, moods mood[], country text references countries);
   alter table people drop gone; select quorate.shard_table('people', 'key')`,
  "create table pets (id int primary key, person bigint not null references people)",
  "create schema away; select quorate.place_schema('away', 's2'); create table away.notes (n int primary key)",
  `create function headcount(wanted int) returns bigint language sql return (select count(*) from people where key = wanted);
   select quorate.shard_function('headcount(int)', 'wanted')`,
  "insert into people (key, email, moods, country) select n, n, '{glad}', 'de' from generate_series(1, 20) n",
  "insert into away.notes values (1)",
];

const factsSql = `select 'mood'::regtype::oid::text as mood, (select count(*)::int from people where 'glad' = any (moods)) as glad,
  (select count(*)::int from away.notes) as notes`;

/** Fills it, and begins the transfers. */
async function use(t: Test, cluster: Site) {
  await openBooks(cluster, accounts);
  for (const sql of schemaSql) {
    await cluster.sql(sql);
  }
  const ask = (sql: string) => withClient(cluster.url, async (client) => (await client.query(sql)).rows);
  const before = await ask(factsSql);
  const bank = new Bank(cluster.url, new Random(49), { restMs: 100 });
  t.teardown(() => bank.stop());
  let people = 100;
  const serves = async (major: number, what: string): Promise<void> => {
    await bank.progress();
    t.same(await ask(factsSql), before, `${what}: rows and ids of types`);
    for (const shard of cluster.names) {
      const rows = await withClient(cluster.url, async (client) => {
        await client.query(`set quorate.shard = '${shard}'`);
        return (await client.query("select current_setting('server_version_num')::int / 10000 as major"))
          .rows;
      });
      t.same(rows, [{ major }], `${what}: ${shard}`);
    }
    for (const key of [1, 2, 3, 4]) {
      await t.rejects(
        ask(`insert into people (key, email) values (${key}, '9')`),
        { code: "23505" },
        `${what}: probes`,
      );
      const [{ id }] = await ask(
        `insert into people (key, email) values (${key}, '${++people}') returning id`,
      );
      await ask(`insert into pets values (${people}, ${id})`);
    }
    t.ok(Number((await ask("select headcount(1) as n"))[0].n) > 1, `${what}: a declared function`);
  };
  const judge = async (): Promise<void> => {
    await cluster.sql(
      "create table later (key int primary key, mood mood); select quorate.shard_table('later', 'key')",
    );
    await bank.progress();
    await bank.stop();
    t.same(mistakesIn(await readBooks(cluster), accounts, bank.told), []);
    for (const shard of cluster.names) {
      const guardsSql = "select from quorate.wanted_guards w where not quorate.has_guard(w.relation, w.key)";
      t.same(await cluster.query(shard, guardsSql), [], `${shard} has its guards`);
    }
  };
  return { bank, serves, judge };
}

async function open(t: Test, options: Parameters<typeof ShardedCluster.start>[1] = {}) {
  const cluster = await ShardedCluster.start(t, { major: 17, ...options });
  return { cluster, ...(await use(t, cluster)) };
}

/** Restores the point, which must have this major version, and whole transfers. */
async function restore(t: Test, cluster: ShardedCluster, major: number, ...point: string[]): Promise<void> {
  const copy = await ShardedCluster.prepare(t);
  await cluster.run("restore", ...point, "--into", copy.dir, "--nodes=1", `--base-port=${copy.basePort}`);
  await copy.run("up", "--detach");
  t.match(await copy.query("s2", "show server_version"), [{ server_version: new RegExp(`^${major}`) }]);
  const { entries } = await readBooks(copy);
  t.ok(entries.length > 0);
  t.equal(
    entries.reduce((sum, { amount }) => sum + amount, 0),
    0,
    "no transfer is half there",
  );
  await copy.sql("alter table people add note text");
  await copy.run("down");
}

test("in place, with a way back by the last restore point", async (t) => {
  const { cluster, serves, judge } = await open(t, { backup: true, nodes: 2 });
  await cluster.sql("create view needy as select quorate.is_here(1)");
  t.match(await cluster.try(...inPlace, "--dry-run"), {
    code: 1,
    stdout: /view public.needy needs the extension/,
  });
  await cluster.sql("drop view needy");
  const said = await cluster.run(...inPlace);
  await serves(18, "afterwards");
  await judge();
  const point = /restore point from before the upgrade is (\S+)\./.exec(said)?.[1] ?? said;
  await restore(t, cluster, 17, "--to-name", point);
  await restore(t, cluster, 18, "latest");
});

test("in place, as the operator does it to pods", async (t) => {
  const { site, pods, upgrade } = await asPods(t);
  const { serves, judge } = await use(t, site);
  await awaitBackups(site);
  await upgrade();
  await serves(18, "afterwards");
  await judge();
  pods.list("s1", "s2", "s3");
  await pods.found("s3");
  t.match(await site.try("shard", "join"), { code: 1, stderr: /one major version .* s3 has 17/ });
});

test("in place, when the command dies before the decision, and all nodes after it", async (t) => {
  const { cluster, serves, judge } = await open(t);
  const home = cluster.shard("s1");
  // With one node each, the steps are: drain, stop, pg_upgrade, the agreement of s2, the decision, the switch.
  for (const step of [steps[1], steps[4]]) {
    await runCommand(home, step);
    await cluster.waitUntilWhole();
    await serves(17, `killed before step ${steps.indexOf(step) + 1}`);
  }
  await runCommand(home, steps[5]);
  for (const name of cluster.names) {
    killNodes(cluster.shard(name));
  }
  await cluster.waitUntilWhole(240_000);
  t.match(await cluster.run(...command), /already has PostgreSQL 18/);
  await serves(18, "killed after the decision");
  await judge();
});

/** Returns the distance to the twins' ports. */
async function begin(cluster: ShardedCluster): Promise<number> {
  const offset = (await freePortRange(3)) - cluster.basePort;
  await cluster.run(...beside, `--port-offset=${offset}`);
  return offset;
}

test("beside: there, back, and there for good, without an error", async (t) => {
  const { cluster, bank, serves, judge } = await open(t, { most: 3 });
  await cluster.run("reshard", "isolate", "7", "--into", "s3");
  await cluster.run("workflow", "switch", patient);
  await cluster.run("workflow", "complete");
  t.match(await cluster.run("shard", "list"), /s3 +1 isolated key.*heaviest keys.*\napp +s3 [^\n]* 7\b/s);
  await cluster.sql("create materialized view totals as select count(*) from people");
  t.match(await cluster.try(...beside, "--dry-run"), {
    code: 1,
    stdout: /materialized views by itself: public.totals/,
  });
  await cluster.sql("drop materialized view totals");
  await begin(cluster);
  await serves(17, "copied");
  t.match(await cluster.try("reshard", "merge", "s1,s2", "--into", "s1"), {
    stderr: /major upgrade is under way/,
  });
  t.match(await cluster.run("status", "--twin"), /3 shards/);
  for (const [step, major] of thereAndBack) {
    t.comment(await cluster.run(...beside, step, patient));
    await serves(major, step);
  }
  t.same([...bank.errors], [], `no error in ${bank.committed} transfers`);
  await cluster.run(...beside, "--complete");
  await serves(18, "complete");
  await judge();
  t.same(await cluster.query("s3", "select id from accounts"), [{ id: 7 }], "the key is still isolated");
});

test("beside, on machines with backups", async (t) => {
  const { site, portOffset } = await onMachines(t);
  const { bank, serves, judge } = await use(t, site);
  await site.run(...beside, `--port-offset=${portOffset}`);
  for (const [step, major] of thereAndBack) {
    const { code, stdout, stderr } = await site.try(...beside, step, patient);
    t.same({ code, stderr }, { code: 0, stderr: "" }, step);
    t.comment(stdout);
    await serves(major, step);
  }
  t.same([...bank.errors], [], `no error in ${bank.committed} transfers`);
  await site.run(...beside, "--complete");
  await serves(18, "complete");
  await judge();
  await awaitBackups(site);
  t.match(JSON.parse(await site.run("restore", "--json")), { backups: { main: /F/, s2: /F/ } });
});

/** The pause has begun: the shard takes no writes. `offset`: 0, or it is the twin. */
async function untilClosed(shard: TestCluster, offset: number): Promise<void> {
  const leader = await shard.leader();
  const dir = paths.node(shard.dir, leader);
  const own = shard.superuser(leader, "app");
  const host = nodePaths(offset === 0 ? dir : twinDir(dir)).run;
  await withClient({ ...own, host, port: Number(own.port) + offset, options: asPlainOption }, (client) => {
    const isClosed = async () => (await client.query("select where quorate.is_spare()")).rowCount === 1;
    return poll(isClosed, { what: "the pause", timeoutMs: 240_000, intervalMs: 20 });
  });
}

test("beside: the new cluster is lost", async (t) => {
  const { cluster, bank, serves } = await open(t);
  await begin(cluster);
  await cluster.run(...beside, "--switch", patient);
  await serves(18, "switched");
  await bank.stop();
  // On s2, as if the new cluster had drawn its id in its last second.
  await cluster.sql("insert into entries values (39, 1000000, '', 0)");
  await cluster.run(...beside, "--compare"); // it waits until the old cluster has all rows
  for (const name of cluster.names) {
    const data = path.join(twinDir(paths.node(cluster.shard(name).dir, `${name}n1`)), "data");
    killTree(livePid(path.join(data, "postmaster.pid")) ?? Number.NaN);
    rmSync(path.join(data, "global"), { recursive: true });
  }
  const highest = async (name: string) =>
    Number((await cluster.query(name, "select max(id) from entries"))[0]?.["max"]);
  t.ok((await highest("s2")) > (await highest("s1")), "control: home doesn't have the highest id");
  t.match(await cluster.run(...beside, "--cancel", "--force"), /on only some of their shards/);
  const [next] = await cluster.query("s1", "select nextval('entries_id_seq')");
  t.ok(Number(next?.["nextval"]) > (await highest("s2")), "ids continue behind those of all shards");
  t.same(mistakesIn(await readBooks(cluster), accounts, bank.told), []);
  await cluster.sql("alter table people add note text");
  await cluster.sql("insert into people (key, email) select n, 'late' || n from generate_series(1, 9) n");
});

test("beside: all nodes of a shard die in the pause, there and back, and then it is cancelled", async (t) => {
  const { cluster, serves, judge } = await open(t);
  const offset = await begin(cluster);
  for (const [name, step, major] of [
    ["s2", "--switch", 18],
    ["s1", "--reverse", 17],
  ] as const) {
    const words = [...beside, step, patient];
    const switching = cluster.try(...words);
    await untilClosed(cluster.shard(name), major === 18 ? 0 : offset);
    killNodes(cluster.shard(name));
    const { stdout, stderr } = await switching;
    t.comment(stdout + stderr);
    await cluster.waitUntilWhole();
    await cluster.run(...words);
    await serves(major, `${name} has died in ${step}`);
  }
  await cluster.run(...beside, "--cancel");
  await serves(17, "cancelled");
  await judge();
});

for (const way of [command, beside]) {
  test(`one sharded member: ${way.join(" ")}`, async (t) => {
    const cluster = await ShardedCluster.prepare(t);
    await cluster.run(
      "up",
      "--nodes=1",
      `--base-port=${cluster.basePort}`,
      "--no-backup",
      "--detach",
      "--major=17",
      ...(way === command ? ["--as-machines"] : []),
    );
    await cluster.sql("create type mood as enum ('sad'); create table old (key int primary key, mood mood)");
    await cluster.run("database", "shard", "app", "--accept-limits");
    await cluster.sql("select quorate.shard_table('old', 'key'); insert into old values (1, 'sad')");
    if (way === beside) {
      await begin(cluster);
      await cluster.run(...beside, "--switch", patient);
      await cluster.run(...beside, "--complete");
    } else {
      await cluster.run(...way);
    }
    await cluster.run("shard", "add", "--accept-limits");
    await cluster.sql("alter table old add note text; update old set note = 'x' where key = 1");
    t.match(await cluster.query("s2", "show server_version"), [{ server_version: /^18/ }]);
  });
}
