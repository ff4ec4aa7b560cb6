// needs: postgres
// timeout: 30 minutes
/** A standby region: a switch, a disaster, a promotion, and the way back. On machines, locally, and with shards. */
import { readdirSync, readFileSync } from "node:fs";
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import pg from "pg";
import t, { type Test } from "tap";
import { LoopbackMachines, limits } from "../lib/loopback-machines.ts";
import { nextAck } from "../lib/scenario.ts";

/** n1 is in eu, and the next ones are in us. */
async function twoRegions(test: Test, inUs: number, withBackups: boolean): Promise<LoopbackMachines> {
  const on = await LoopbackMachines.start(test, 1, withBackups, undefined, " --region eu");
  for (let machine = 2; machine <= inUs + 1; machine++) {
    await on.join(machine, 1, JSON.parse(await on.done(1, "node add --region us --json")).token);
    await on.cohortIs(1, machine);
  }
  await on.done(1, "policy set standby-region:primary=eu");
  await on.sql(1, "create table kept as select 'before' as what");
  return on;
}

const statusOn = async (on: LoopbackMachines, machine: number) =>
  JSON.parse((await on.run(machine, "status --json")).stdout);

const gatewayOf = async (on: LoopbackMachines, machine: number): Promise<string> =>
  (await on.done(machine, "url")).trim().replace(/@[^/]+\//, `@127.0.0.1:${on.port(machine)}/`);

const keptAside = (on: LoopbackMachines, machine: number): string[] =>
  readdirSync(on.file(machine)).filter((name) => name.startsWith("data.before-"));

const walHas = (data: string, text: string): boolean =>
  readdirSync(`${data}/pg_wal`).some(
    (name) => /^[0-9A-F]{24}$/.test(name) && readFileSync(`${data}/pg_wal/${name}`).includes(text),
  );

t.test("machines: a planned switch loses nothing, and gives no error", async (test) => {
  const on = await twoRegions(test, 1, false);
  test.match(
    await on.done(1, "status"),
    /standby region us \(asynchronous\): .* behind, 1 of 1 nodes stream/,
  );
  test.match(await on.done(1, "policy explain"), /without region eu: .*\n.*region promote us.* may lose/);
  test.match(await on.run(2, "region promote us --accept-loss"), {
    code: 1,
    stderr: /n1 leads and can commit/,
  });
  test.match(await on.run(1, "region switch asia"), { code: 1, stderr: /region of a node: eu, us/ });

  const url = await gatewayOf(on, 1);
  await withClient(url, (client) => client.query("create table append_log (id int primary key)"));
  const client = new AppendClient(() => [url], { pauseMs: 20 });
  test.teardown(() => client.stop());
  client.start();
  for (const [policy, region, leader] of [
    ["primary=eu", "us", "n2"],
    ["primary=us,sync", "eu", "n1"],
  ]) {
    await on.done(1, `policy set standby-region:${policy}`);
    await nextAck(client, limits.timeoutMs);
    await on.done(1, `region switch ${region}`);
    await nextAck(client, limits.timeoutMs);
    const sync = policy?.endsWith("sync");
    test.match(await statusOn(on, 1), { leader, standby: { primary: region, sync } });
  }
  await client.stop();
  test.same([...client.errors], [], "no error");
  test.same(await on.sql(1, "select count(*)::int from append_log"), [client.acks.length]);

  await on.done(1, "policy set standby-region:primary=eu");
  await on.powerOff(2);
  await on.until("the alarm", async () => /NO STANDBY/.test((await statusOn(on, 1)).alarms.join()));
  test.match(await on.run(1, "region switch us"), { code: 1, stderr: /can't take over now/ });
  test.match(await statusOn(on, 1), { ruleset: { policy: "standby-region" } }, "no bridge was written");
  await on.sql(1, "insert into kept values ('alone')");
});

t.test("machines: a disaster, two promotions at once, and the way back", async (test) => {
  const on = await twoRegions(test, 3, true);
  const archive = () => readdirSync(`${on.root}/backups`, { recursive: true }).map(String);
  const has = (machine: number, what: string) => async () =>
    (await on.sql(machine, "select what from kept")).includes(what);
  await on.until("the first backup", () => archive().some((name) => name.endsWith("F/backup.manifest")));
  await Promise.all([2, 3].map((machine) => on.until(`n${machine} to have it`, has(machine, "before"))));
  await on.makeSlot(1, 2, 3);

  // n4 gets a commit that n2 and n3 lack, and so does the archive.
  await Promise.all([on.powerOff(2), on.powerOff(3)]);
  await on.sql(1, "insert into kept values ('only in the old history')");
  const [segment] = await on.sql(1, "select pg_walfile_name(pg_switch_wal() - 1)");
  await on.until("n4 to be ahead", has(4, "only in the old history"));
  await on.until("the archive to be ahead", () => archive().some((name) => name.includes(`${segment}-`)));
  await Promise.all([on.powerOff(1), on.powerOff(4)]);

  on.boot(2);
  await on.until("a refusal", async () =>
    /needs a majority of n2, n3, n4/.test((await on.run(2, "region promote us --accept-loss")).stderr),
  );
  on.boot(3);
  await on.until("a plan", async () => (await on.run(2, "region promote us --dry-run")).code === 0);
  const status = (await on.run(2, "status")).stdout;
  test.match(status, /NO WRITE IS POSSIBLE[\s\S]*quorate region promote us/, "it is never automatic");
  const asked = await on.run(2, "region promote us");
  test.match(asked, { code: 1, stderr: /no terminal.*--accept-loss/ });
  test.match(asked.stdout, /Given up for now: n1, n4[\s\S]*MAY BE LOST[\s\S]*Logical slots are dropped/);
  test.notMatch(on.text(2, "state/record.json"), /"recovery"/, "nothing was changed");

  const commands = [2, 3].map((machine) => on.run(machine, "region promote us --accept-loss"));
  await on.until("the decision", () => on.text(3, "state/record.json").includes('"recovery"'));
  await on.powerOff(3);
  on.boot(3);
  test.comment((await Promise.all(commands)).map(({ stdout, stderr }) => stdout + stderr).join("\n"));
  await on.until("the command to find it done", async () =>
    /is done[\s\S]*commits again, in region us/.test(
      (await on.run(2, "region promote us --accept-loss")).stdout,
    ),
  );
  const leader = Number((await statusOn(on, 2)).leader.slice(1));
  await on.sql(leader, "insert into kept values ('after')");
  for (const machine of [2, 3]) {
    test.same(await on.logicalSlots(machine), [], `n${machine} has no slot`);
  }
  test.ok(
    /dropped logical replication slot "reader"[\s\S]*begins term \d{6}/.test(
      on.text(leader, "log/postgres.log"),
    ),
    "the slot was gone before the election",
  );
  test.match((await statusOn(on, 2)).alarms.join(), /NO STANDBY/);

  for (const machine of [1, 4]) {
    on.boot(machine);
    await on.until(`n${machine} to be copied`, has(machine, "after"));
    test.same(await on.sql(machine, "select what from kept"), ["before", "after"], `n${machine}`);
    const [aside = "", ...more] = keptAside(on, machine);
    test.same(more, []);
    test.ok(
      walHas(on.file(machine, aside), "only in the old history"),
      `${aside} of n${machine} has the lost commit`,
    );
  }
  await on.cohortIs(1, 4);
  test.match(await on.done(1, "status"), /standby region eu[\s\S]*n1 keeps data\.before-/);
  await on.done(1, "region switch eu");
  await on.sql(1, "insert into kept values ('back')");
  await on.done(1, "node clear n1");
  test.same(keptAside(on, 1), []);
});

t.test("machines: the old region has gone on by itself, and is fenced", async (test) => {
  const on = await twoRegions(test, 1, false);
  await on.until("n2 to have it", async () => (await on.sql(2, "select what from kept")).length === 1);
  const url = await gatewayOf(on, 2);
  const earlier = new pg.Client(url);
  let endedBy: unknown;
  earlier.on("error", (error) => {
    endedBy ??= error;
  });
  await earlier.connect();
  await earlier.query("select 1");
  await on.powerOff(1);
  await on.until("a plan", async () => (await on.run(2, "region promote us --dry-run")).code === 0);
  await on.done(2, "region promote us --accept-loss");
  await withClient(url, (client) => client.query("select 1"));
  await on.until("the earlier session to end", () => endedBy !== undefined);
  test.match(endedBy, { code: "57P01", detail: /may be lost/ });
  await on.sql(2, "insert into kept values ('after')");
  await on.powerOff(2);
  on.boot(1);
  const writes = (what: string) => async () =>
    (await on.sql(1, `insert into kept values ('${what}') returning 1`)).length === 1;
  await on.until("n1 to lead again: nothing tells it of the promotion", writes("cut off"));
  on.boot(2);
  await on.until("n1 to be copied", async () => (await on.sql(1, "select what from kept")).includes("after"));
  for (const machine of [1, 2]) {
    test.same(await on.sql(machine, "select what from kept"), ["before", "after"]);
  }
  test.ok(walHas(on.file(1, keptAside(on, 1)[0]), "cut off"));
});

t.test("locally: the synchronous mode loses nothing", async (test) => {
  const cluster = await TestCluster.prepare(test);
  const policy = "standby-region:primary=eu,sync";
  const up = `up --regions eu,us --nodes 2 --detach --no-backup --base-port ${cluster.basePort}`.split(" ");
  const wrong = await quorate(...up, "--policy", "standby-region:primary=us", "--dir", cluster.dir);
  test.match(wrong, { code: 1, stderr: /put us first/ });
  await done(test, cluster, ...up, "--policy", policy);
  const query = (text: string) =>
    withClient(cluster.url("n2"), async (client) => (await client.query(text)).rows.flatMap(Object.values));
  await withClient(cluster.url("n1"), (client) =>
    client.query("create table kept as select 'before' as what"),
  );
  await done(test, cluster, "node", "stop", "n1", "--force");
  const said = await done(test, cluster, "region", "promote", "us", "--accept-loss");
  test.match(said, /No acknowledged commit is lost|lost only if the nodes or the policy have changed/);
  test.match(said, "quorate policy set standby-region:primary=us,sync");
  test.equal(cluster.open.file.policy, "standby-region:primary=us");
  test.same(await query("select what from kept"), ["before"]);
  await query("insert into kept values ('after')");

  await done(test, cluster, "node", "start", "n1");
  const isCopied = ({ nodes: [n1] }: Awaited<ReturnType<typeof cluster.picture>>) =>
    n1?.streaming === true && n1.aside.length === 1;
  await cluster.waitForPicture("n1 to be copied", isCopied, limits);
  await done(test, cluster, "policy", "set", "standby-region:primary=us,sync");
  await done(test, cluster, "region", "switch", "eu");
  test.match(await cluster.waitUntilWhole(), { leader: "n1", standby: { primary: "eu", sync: true } });
});

t.test("shards need sync, and switch and are promoted together", async (test) => {
  const cluster = await ShardedCluster.prepare(test, { nodes: 2 });
  const up =
    `up --shards 2 --regions eu,us --nodes 2 --detach --no-backup --base-port ${cluster.basePort}`.split(" ");
  const needsSync = { code: 1, stderr: /shards need a synchronous standby region/ };
  test.match(await cluster.try(...up, "--policy", "standby-region:primary=eu"), needsSync);
  await cluster.run(...up, "--policy", "standby-region:primary=eu,sync");
  test.match(await cluster.try("policy", "set", "standby-region:primary=eu"), needsSync);
  await cluster.sql("create table halves (id int); select quorate.shard_table('halves', 'id')");
  const leaders = () => Promise.all(cluster.names.map((name) => cluster.shard(name).leader()));
  const count = () =>
    withClient(
      cluster.url,
      async (client) => (await client.query("select count(*)::int from halves")).rows[0].count,
    );

  await cluster.run("region", "switch", "us");
  test.same(await leaders(), ["s1n2", "s2n2"]);
  test.match(await cluster.run("status"), /s2: standby region eu \(synchronous\)/);
  await cluster.sql("insert into halves select generate_series(1, 20)");
  for (const shard of cluster.names) {
    await cluster.run("node", "stop", `${shard}n2`, "--force", "--shard", shard);
  }
  test.match(
    await cluster.run("region", "promote", "eu", "--accept-loss"),
    /s1: Region eu[\s\S]*s2: Region eu/,
  );
  test.same(await leaders(), ["s1n1", "s2n1"]);
  test.equal(
    await poll(() => count().catch(() => undefined), { what: "the gateway to serve", ...limits }),
    20,
  );
  await cluster.sql("insert into halves select generate_series(21, 40)");
  test.equal(await count(), 40);
});
