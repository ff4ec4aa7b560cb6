// needs: postgres
/** Followers copy every permanent logical slot, however it was made, and although nobody reads it. */
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import pg from "pg";
import { test } from "tap";

const settings = [
  "wal_level = logical",
  "wal_keep_size = 1GB",
  "hot_standby_feedback = on",
  "sync_replication_slots = on",
  "primary_slot_name = 'slotsync'",
];

async function copySlots(leader: Server, follower: Server): Promise<void> {
  await leader.sql("select pg_create_physical_replication_slot('slotsync')");
  const conninfo = `host=${leader.socketDirectory} port=5432 user=postgres dbname=postgres`;
  await follower.configure(`primary_conninfo = '${conninfo}'`);
  await follower.sql("select pg_reload_conf()");
}

const copies = `select string_agg(slot_name, ' ' order by slot_name) from pg_replication_slots
  where synced and not temporary and invalidation_reason is null`;
const create = (name: string): string =>
  `select pg_create_logical_replication_slot('${name}', 'test_decoding')`;

async function changes(server: Server, slot: string): Promise<string[]> {
  const rows = await server.sql(`select data from pg_logical_slot_peek_changes('${slot}', null, null)`);
  return rows.flatMap(([data]) => /^table public\.t: INSERT: (.*)/.exec(data ?? "")?.[1] ?? []);
}

test("idle slots without the option failover outlive two leader changes", async (t) => {
  const cluster = await threeNodes(t, majority, settings);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  await n1.sql(create("by_function"));
  await n1.sql("select pg_copy_logical_replication_slot('by_function', 'by_copy')");
  const options = { host: n1.socketDirectory, port: 5432, user: "postgres", replication: "database" };
  const consumer = new pg.Client({ ...options, database: "postgres" });
  consumer.on("error", () => undefined);
  await consumer.connect();
  t.teardown(() => consumer.end());
  await consumer.query("CREATE_REPLICATION_SLOT by_protocol LOGICAL test_decoding (SNAPSHOT 'nothing')");
  await consumer.query("CREATE_REPLICATION_SLOT brief TEMPORARY LOGICAL test_decoding (SNAPSHOT 'nothing')");

  // The follower gets far beyond the slots before it first looks for them.
  await n1.sql("insert into t values (1)");
  await n1.sql("alter table t rename a to b");
  await n1.sql("vacuum pg_attribute");
  await n1.sql("select pg_switch_wal()");
  await n1.sql("checkpoint");
  await n1.sql("insert into t values (2)");
  await n2.untilValue("select count(*) from t", "2");
  await n2.sql("checkpoint");
  await copySlots(n1, n2);
  const names = ["by_copy", "by_function", "by_protocol"];
  await n2.untilValue(copies, names.join(" "));

  await n1.kill9();
  await cluster.lead("n2", 3, majority, ["n3"]);
  await n2.sql("insert into t values (3)");
  const all = ["a[integer]:1", "b[integer]:2", "b[integer]:3"];
  for (const name of names) {
    t.same(await changes(n2, name), all, `${name} misses nothing`);
  }

  await n1.start();
  await cluster.follow("n1", "n2", 3);
  await n1.untilValue("select count(*) from t", "3");
  // A slot on a follower waits for a record of the running transactions.
  const asking = setInterval(() => void n2.sql("select pg_log_standby_snapshot()").catch(() => 0), 100);
  await n1.sql(create("on_both")).finally(() => clearInterval(asking));
  await n2.sql(create("on_both"));
  await copySlots(n2, n1);
  await n1.untilValue(copies, names.join(" "));
  t.same(await changes(n1, "on_both"), [], "a follower's own slot can still be read there");

  await n2.kill9();
  await cluster.lead("n1", 4, majority, ["n3"]);
  t.same(await changes(n1, "by_protocol"), all, "the first leader's slots had become copies");
});
