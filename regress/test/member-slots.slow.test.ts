// needs: postgres
/** Members stream without slots. What slots would do for them is done all the same, and no more than that. */
import { poll } from "@quorate/common";
import { makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import pg from "pg";
import { test } from "tap";

const logical = ["wal_level = logical", "hot_standby_feedback = on", "autovacuum = off"];
const copying = ["sync_replication_slots = on", "primary_slot_name = 'slotsync'"];

async function copySlots(leader: Server, follower: Server): Promise<void> {
  await leader.sql("select pg_create_physical_replication_slot('slotsync')");
  const conninfo = `host=${leader.socketDirectory} port=5432 user=postgres dbname=postgres`;
  await follower.configure(`primary_conninfo = '${conninfo}'`);
  await follower.sql("select pg_reload_conf()");
}

const isCopy = (
  name: string,
): string => `select (synced and not temporary and invalidation_reason is null)::text
  from pg_replication_slots where slot_name = '${name}'`;

test("idle logical slots of a former leader", async (t) => {
  const cluster = await threeNodes(t, majority, [...logical, ...copying]);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  for (const [name, failover] of [
    ["plain", false],
    ["cdc", true],
    ["ahead", true],
  ]) {
    await n1.sql(
      `select pg_create_logical_replication_slot('${name}', 'test_decoding', failover => ${failover})`,
    );
  }
  await copySlots(n1, n2);
  await n2.untilValue(isCopy("cdc"), "true");
  await n2.untilValue(isCopy("ahead"), "true");
  await n2.untilValue(isCopy("plain"), "true");
  await n2.configure("primary_conninfo = ''");
  await n2.sql("select pg_reload_conf()");
  await n2.untilValue("select count(*) from pg_stat_activity where backend_type = 'slotsync worker'", "0");
  await n1.sql("insert into t values (1)");
  await n1.sql("select pg_replication_slot_advance('ahead', pg_current_wal_lsn())");
  await n1.sql("insert into t values (2)");
  await n1.stop();
  await cluster.lead("n2", 3, majority, ["n3"]);
  await n1.start();
  await cluster.follow("n1", "n2", 3);
  await n1.untilValue("select count(*) from t", "2");

  await t.test("become copies, although nobody reads them", async (t) => {
    await n2.sql("select pg_drop_replication_slot('plain')");
    // Its name is taken on n1. That must not stop the copying of the others.
    await n2.sql("select pg_create_logical_replication_slot('plain', 'pgoutput', failover => true)");
    await copySlots(n2, n1);
    await n1.untilValue(isCopy("cdc"), "true");
    await n1.untilValue(isCopy("ahead"), "true");
    t.equal(await n1.value(isCopy("plain")), "false", "one with another plugin stays as it is");
    await n2.sql("insert into t values (3)");
    const to = await n2.value("select end_lsn from pg_replication_slot_advance('cdc', pg_current_wal_lsn())");
    await n1.untilValue(
      `select confirmed_flush_lsn from pg_replication_slots where slot_name = 'cdc'`,
      to ?? "",
    );
    t.notMatch(await n1.log(), /cannot synchronize local slot|exiting from slot synchronization/);
  });

  await t.test("hold back the catalog, and nothing else", async (t) => {
    await n2.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots where failover");
    await n2.sql("create table churn as select generate_series(1, 5000)");
    await n2.sql("delete from churn");
    await n2.sql("create extension pgstattuple; create table gone (); drop table gone");
    const deadAfterVacuum = async (table: string): Promise<number> => {
      await n2.sql(`vacuum ${table}`);
      return Number(await n2.value(`select dead_tuple_count from pgstattuple('${table}')`));
    };
    const untilClean = (table: string) =>
      poll(async () => (await deadAfterVacuum(table)) === 0, {
        what: `vacuum of ${table}`,
        timeoutMs: 20_000,
        intervalMs: 250,
      });
    await untilClean("churn");
    t.ok((await deadAfterVacuum("pg_class")) > 0, "the slot plain on n1 may still need them");
    await n1.stop();
    await untilClean("pg_class");
  });
});

test("WAL is kept for whoever is connected, within the limit for slots", async (t) => {
  const settings = [
    "wal_keep_size = 0",
    "max_slot_wal_keep_size = 64MB",
    "min_wal_size = 32MB",
    "wal_init_zero = off",
  ];
  const cluster = await makeCluster({ nodes: 1, settings });
  t.teardown(() => cluster.dispose());
  const n1 = cluster.node("n1");
  await n1.start();
  await cluster.lead("n1", 2, "1(n1)");
  const keptAfter = async (segments: number): Promise<number> => {
    for (let i = 0; i < segments; i++) {
      await n1.sql("select pg_logical_emit_message(true, 'a', 'b'), pg_switch_wal()");
    }
    await n1.sql("checkpoint");
    const older =
      "name ~ '^[0-9A-F]{24}$' and right(name, 16) < right(pg_walfile_name(pg_current_wal_lsn()), 16)";
    return Number(
      await n1.value(`select count(distinct right(name, 16)) from pg_ls_waldir() where ${older}`),
    );
  };
  t.equal(await keptAfter(1), 0, "control: nobody is connected");
  const options = { host: n1.socketDirectory, port: 5432, user: "postgres", replication: "true" };
  const recovering = new pg.Client(options);
  await recovering.connect();
  t.equal(await keptAfter(3), 3);
  t.equal(await keptAfter(3), 4, "the limit");
  await recovering.end();
  await n1.untilValue("select count(*) from pg_stat_replication", "0");
  t.equal(await keptAfter(1), 0);
});

test("a crashed leader with much to replay streams before it is consistent", async (t) => {
  const cluster = await threeNodes(t, majority, ["autovacuum = off"]);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await n1.sql("create index on t (a); insert into t select generate_series(1, 600000)", 120_000);
  await n1.sql("create table gone (); drop table gone"); // raises its minimum recovery point
  await n2.untilValue("select count(*) from t where a = 600000", "1");
  await n1.kill9();
  await cluster.lead("n2", 3, majority, ["n3"]);
  await n3.kill9();
  const seen = (await n1.log()).length;
  await n1.start();
  await cluster.follow("n1", "n2", 3);
  await n2.sql("insert into t values (0)", 120_000); // needs n1
  await n1.untilStatus("consistent", ({ consistent }) => consistent);
  await n1.untilValue("select count(*) from t", "600001");
  t.match(
    (await n1.log()).slice(seen),
    /started streaming WAL.* on timeline 3.*consistent recovery state reached/s,
  );
});
