// needs: postgres
/** A cluster that has its data gets a leader: by itself if PostgreSQL only refuses sessions, else by one command. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";

const cluster = await TestCluster.start(t, { settings: { allow_alter_system: "on" } });
const patienceMs = 120_000;

const sql = (id: string, text: string) => withClient(cluster.superuser(id), (client) => client.query(text));
const countOn = async (id: string): Promise<number> => (await sql(id, "select from items")).rowCount ?? 0;
const untilHas = (id: string, count: number) =>
  poll(async () => (await countOn(id).catch(() => 0)) === count, {
    what: `${id} to replay`,
    timeoutMs: patienceMs,
  });

/** The transaction stays open until its server dies. */
async function leaveOpen(id: string, text: string): Promise<void> {
  const client = new pg.Client(cluster.superuser(id));
  client.on("error", () => undefined);
  await client.connect();
  await client.query(text);
}

async function killLeader(): Promise<string> {
  const { leader, term } = await cluster.picture();
  cluster.killPostgres(leader ?? "");
  const next = await cluster.waitForPicture("a new leader", (now) => now.leader !== null && now.term > term, {
    timeoutMs: patienceMs,
  });
  return next.leader ?? "";
}

await sql(await cluster.leader(), "create table items as select 1 as n");

t.test("followers that can't begin hot standby elect a leader", async (test) => {
  const leader = await cluster.leader();
  const followers = cluster.ids.filter((id) => id !== leader);
  await leaveOpen(
    leader,
    `begin; do $$ begin for i in 1..100 loop
       begin insert into items values (i); exception when unique_violation then null; end; end loop; end $$`,
  );
  await sql(leader, "checkpoint");
  await sql(leader, "insert into items values (2)");
  for (const id of followers) {
    await untilHas(id, 2);
    await sql(id, "checkpoint");
    const pid = cluster.killPostgres(id);
    await cluster.waitForPicture(
      `${id} to stream again`,
      ({ nodes }) => nodes.some((node) => node.id === id && node.streaming && node.pid !== pid),
      { timeoutMs: patienceMs },
    );
    await test.rejects(countOn(id), /not yet accepting connections/, `control: ${id} refuses sessions`);
  }
  test.equal(await countOn(await killLeader()), 2);
  await cluster.waitUntilWhole(patienceMs);
});

t.test("so do followers on which the dead leader has locked pg_authid", async (test) => {
  const leader = await cluster.leader();
  await withClient(cluster.superuser(leader), async (writer) => {
    await writer.query("begin; insert into items values (0); rollback");
    await leaveOpen(leader, "begin; lock table pg_authid");
    await writer.query("insert into items values (3)");
    await writer.query("insert into items values (4)");
  });
  test.equal(await countOn(await killLeader()), 4);
  await cluster.waitUntilWhole(patienceMs);
});

t.test("if no node can connect to another, the most advanced one goes on alone", async (test) => {
  const leader = await cluster.leader();
  const refused = await quorate("cluster", "recover", "--accept-loss", "--dir", cluster.dir);
  test.match(refused.stderr, /leads and can commit/, "not while there is a leader");

  // No certificate fits these ciphers. Connections that exist continue.
  for (const id of cluster.ids) {
    await untilHas(id, 4);
    await sql(id, "alter system set ssl_ciphers = 'PSK'");
    await sql(id, "alter system set ssl_max_protocol_version = 'TLSv1.2'");
    await sql(id, "select pg_reload_conf()");
  }
  await sql(leader, "insert into items values (5)");
  cluster.killPostgres(leader);
  await cluster.waitForPicture("failed elections", (now) => now.failedElections !== undefined, {
    timeoutMs: 2 * patienceMs,
  });
  const { stdout } = await quorate("status", "--dir", cluster.dir);
  test.match(stdout, /^NO WRITE IS POSSIBLE: the last \d+ elections have failed/);
  test.match(stdout, /PostgreSQL on n\d says: .*could not connect to the primary server.*SSL error/);
  test.match(stdout, /run "quorate cluster recover"/);

  const said = await done(test, cluster, "cluster", "recover");
  test.match(said, /No acknowledged commit is lost/);
  const alone = await cluster.leader();
  test.match(said, `The cluster commits again, with ${alone}.`);
  await sql(alone, "insert into items values (6)");
  test.equal(await countOn(alone), 6);

  await sql(alone, "alter system reset all");
  await sql(alone, "select pg_reload_conf()");
  const { nodes } = await cluster.waitForPicture(
    "the others to count again",
    ({ ruleset, nodes }) =>
      ruleset?.cohort.length === 3 && nodes.every(({ id, streaming }) => streaming || id === alone),
    { timeoutMs: 2 * patienceMs },
  );
  test.same(
    nodes.map(({ aside }) => aside.length).toSorted(),
    [0, 1, 1],
    "and they have kept their former data",
  );
});
