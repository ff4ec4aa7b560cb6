/**
 * Shards go from PostgreSQL 17 to 18 under transfers: in place, and beside with a way back. Commands and nodes die on the
 * way. Each case runs alone with TAP_GREP.
 */
import { freePortRange } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { type Test, test } from "tap";
import { command, inPlace, killNodes, runCommand, steps } from "../lib/in-place.ts";
import { accounts, Bank } from "../shards/lib/bank.ts";
import { mistakesIn, openBooks, readBooks } from "../shards/lib/books.ts";

const beside = ["cluster", "upgrade", "--major", "18"];
const patient = "--most-pause=20s";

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

async function open(t: Test, options: Parameters<typeof ShardedCluster.start>[1] = {}) {
  const cluster = await ShardedCluster.start(t, { major: 17, ...options });
  await openBooks(cluster, accounts);
  for (const sql of schemaSql) {
    await cluster.sql(sql);
  }
  const ask = (sql: string) => withClient(cluster.url, async (client) => (await client.query(sql)).rows);
  const before = await ask(factsSql);
  const bank = new Bank(cluster.url, new Random(49));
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
  return { cluster, bank, serves, judge };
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
  const copy = await ShardedCluster.prepare(t, { nodes: 2 });
  const point = /restore point from before the upgrade is (\S+)\./.exec(said)?.[1] ?? said;
  await cluster.run("restore", "--to-name", point, "--into", copy.dir, "--base-port", `${copy.basePort}`);
  await copy.run("up", "--detach");
  t.match(await copy.query("s2", "show server_version"), [{ server_version: /^17/ }]);
  const entries = (await readBooks(copy)).entries;
  t.ok(entries.length > 0);
  t.equal(
    entries.reduce((sum, { amount }) => sum + amount, 0),
    0,
    "no transfer is half there",
  );
});

test("in place, when the command dies at each step, and all nodes at the decision", async (t) => {
  const { cluster, serves, judge } = await open(t);
  const home = cluster.shard("s1");
  // With one node each, the steps are: drain, stop, pg_upgrade, the agreement of s2, the decision, the switch.
  for (const step of steps.slice(0, 5)) {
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

async function begin(cluster: ShardedCluster): Promise<void> {
  await cluster.run(...beside, `--port-offset=${(await freePortRange(2)) - cluster.basePort}`);
}

test("beside: there, back, and there for good, without an error", async (t) => {
  const { cluster, bank, serves, judge } = await open(t);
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
  t.match(await cluster.run("status", "--twin"), /2 shards/);
  for (const [step, major] of [
    ["--switch", 18],
    ["--reverse", 17],
    ["--switch", 18],
  ] as const) {
    t.comment(await cluster.run(...beside, step, patient));
    await serves(major, step);
  }
  t.same([...bank.errors], [], `no error in ${bank.committed} transfers`);
  await cluster.run(...beside, "--complete");
  await serves(18, "complete");
  await judge();
});

test("beside: all nodes of a shard die during a switch, and then it is cancelled", async (t) => {
  const { cluster, serves, judge } = await open(t);
  await begin(cluster);
  for (const name of cluster.names) {
    const words = [...beside, "--switch", patient];
    const kill = (text: string) => /switch|pause/i.test(text) && killNodes(cluster.shard(name));
    await runCommand(cluster.shard("s1"), undefined, kill, words);
    await cluster.waitUntilWhole();
    await cluster.run(...words);
    await serves(18, `${name} has died`);
    await cluster.run(...beside, "--reverse", patient);
    await serves(17, "back");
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
