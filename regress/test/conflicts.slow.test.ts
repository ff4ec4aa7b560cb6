// needs: postgres
/** Queries on followers that are in the way of replay: they see all that they should, and don't keep a leader from leading. */
import { poll } from "@quorate/common";
import { expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import type pg from "pg";
import { test } from "tap";

/**
 * Each leaves out rows that are dead on the leader. The last two also leave dead versions of catalog rows, whose removal
 * conflicts with newer snapshots.
 */
const leavesOut = ["create index many_a on many (a)", "reindex table many", "vacuum full many"];

const countMany = "select count(*)::int as n from many where a > 0";

const setDelay = async (server: Server, delay: string) => {
  await server.configure(`max_standby_streaming_delay = ${delay}`);
  await server.sql("select pg_reload_conf()");
  await server.untilValue("show max_standby_streaming_delay", delay);
};

/** In a transaction whose snapshot was taken before it knew the table. */
async function oldSnapshot(server: Server): Promise<pg.Client> {
  const client = await server.connect("-cenable_seqscan=off");
  await client.query("begin isolation level repeatable read");
  await client.query("select count(*) from t");
  return client;
}

test("queries on followers", async (t) => {
  const cluster = await threeNodes(t, majority, ["autovacuum = off", "hot_standby_feedback = off"]);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await setDelay(n3, "0");

  for (const statement of leavesOut) {
    await t.test(`no row is missing from an old snapshot after: ${statement}`, async (t) => {
      await n1.sql("create table many as select a from generate_series(1, 1000) a");
      if (statement.startsWith("reindex")) {
        await n1.sql("create index on many (a)");
      }
      await n3.untilValue("select count(*) from many", "1000");
      const old = await oldSnapshot(n3);
      await n1.sql("delete from many where a % 2 = 0");
      await n3.untilValue("select count(*) from many", "500");
      const recent = await oldSnapshot(n3);
      await n1.sql(statement);
      const end = await n1.value("select pg_current_wal_insert_lsn()");
      await n3.untilValue(`select pg_last_wal_replay_lsn() >= '${end}'`, "t");
      const seen = await old.query<{ n: number }>(countMany).then(
        ({ rows }) => rows[0]?.n,
        (error: pg.DatabaseError) => error.code ?? "connection ended",
      );
      t.match(seen, /^(40001|connection ended)$/, "it conflicts");
      if (statement.startsWith("create")) {
        t.same((await recent.query(countMany)).rows, [{ n: 500 }], "a newer one doesn't");
      }
      await recent.end().catch(() => undefined);
      await n1.sql("drop table many");
    });
  }

  await t.test("what becomes of temporary tables is no follower's business", async (t) => {
    const client = await n1.connect();
    await client.query("create temporary table own as select a from generate_series(1, 1000) a");
    const end = await n1.value("select pg_current_wal_insert_lsn()");
    await n3.untilValue(`select pg_last_wal_replay_lsn() >= '${end}'`, "t");
    const old = await oldSnapshot(n3);
    await client.query("delete from own");
    await client.query("vacuum full own");
    const later = await n1.value("select pg_current_wal_insert_lsn()");
    await n3.untilValue(`select pg_last_wal_replay_lsn() >= '${later}'`, "t");
    t.ok(await old.query("select * from t"));
    await old.end();
    await client.end();
  });

  await t.test(
    "an idle reader on each follower, for whom replay would wait for ever, and a new leader",
    async (t) => {
      await n1.sql("create table u (a int); insert into u select generate_series(1, 100)");
      for (const each of [n2, n3]) {
        await setDelay(each, "-1");
        await each.untilValue("select count(*) from u", "100");
      }
      const reader = await n2.connect();
      await reader.query("begin; select * from t");
      const snapshot = await oldSnapshot(n3);
      await n1.sql("delete from u");
      await n1.sql("vacuum u");
      await n1.sql("alter table t add b int");
      const waits = "select wait_event from pg_stat_activity where backend_type = 'startup'";
      await n2.untilValue(waits, "relation");
      await n3.untilValue(waits, "RecoveryConflictSnapshot");
      t.ok(await reader.query("select * from t"), "as long as there is a leader they may go on");
      t.ok(await snapshot.query("select * from u"));

      await n1.kill9();
      for (const each of [n2, n3]) {
        expectOk(await each.ask({ cmd: "fence", term: 3 }));
      }
      await cluster.lead("n2", 3, majority, ["n3"]);
      await n2.sql("insert into t values (1, 2)");
      await n3.untilValue("select b from t", "2");
      for (const each of [reader, snapshot]) {
        await t.rejects(each.query("select 1"));
      }
    },
  );

  await t.test("a follower whose receiver has ended gets another one, whoever reads", async (t) => {
    const snapshot = await oldSnapshot(n3);
    await n2.sql("insert into u select generate_series(1, 100)");
    await n2.sql("delete from u");
    await n2.sql("vacuum u");
    const waits = "select wait_event from pg_stat_activity where backend_type = 'startup'";
    await n3.untilValue(waits, "RecoveryConflictSnapshot");
    await n2.sql("select pg_terminate_backend(pid) from pg_stat_replication");
    await poll(async () => n2.sql("insert into t values (3, 4)").then(() => true), {
      what: "a commit, which needs n3",
      timeoutMs: 20_000,
    });
    await t.rejects(snapshot.query("select 1"));
  });
});
