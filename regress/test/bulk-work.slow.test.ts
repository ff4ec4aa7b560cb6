// needs: postgres
/** Bulk work while nobody else commits: its WAL is sent ahead, and pg_control is synced rarely. */
import { readFileSync } from "node:fs";
import { poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { countControlSyncs } from "@quorate/lab/servers/control-syncs.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

test("bulk work syncs pg_control rarely, and only for ends of committed records", async (t) => {
  const cluster = await makeCluster({ nodes: 2, settings: ["autovacuum = off"] });
  t.teardown(() => cluster.dispose());
  await Promise.all(cluster.servers.map((server) => server.start()));
  await cluster.lead("n1", 2, "2(n1,n2)", ["n2"]);
  const n1 = cluster.node("n1");
  await n1.sql("create extension pg_walinspect");
  const from = await n1.value("select pg_current_wal_lsn()");

  // Each row notes what pg_control said when it was made. Some records are longer than a page of WAL.
  await n1.sql(
    `create table bulk as select g, (pg_control_recovery()).min_recovery_end_lsn as point, repeat('x', 1900) as pad,
      case when g % 100 = 0 then pg_logical_emit_message(false, 'long', repeat('x', 30000)) end as long
    from generate_series(1, 12000) g`,
    120_000,
  );
  const pages = Number(await n1.value("select pg_relation_size('bulk') / 8192"));
  const syncs = Number(await n1.value("select count(distinct point) from bulk"));
  t.ok(syncs > 2, "pages were written meanwhile");
  t.ok(syncs < pages / 20, `${syncs} syncs for ${pages} new pages`);
  const notEnds = `select point from bulk where point > '${from}'
    except select end_lsn from pg_get_wal_records_info('${from}', pg_current_wal_flush_lsn())`;
  t.same(await n1.sql(notEnds), [], "a restart can reach each of these points exactly");

  // Its records are short, so hundreds of pages share one page of WAL.
  await n1.sql("delete from bulk where g % 4 = 0");
  await n1.sql("select count(*) from bulk");
  await n1.stop();
  await n1.start();
  await cluster.lead("n1", 3, "2(n1,n2)", ["n2"]);
  await n1.sql("checkpoint");
  const client = await n1.connect();
  const pid = (await client.query<{ pid: number }>("select pg_backend_pid() as pid")).rows[0]?.pid;
  const writes = (): number => Number(/syscw: (\d+)/.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);
  const before = writes();
  const count = await countControlSyncs(n1, () => client.query("vacuum (buffer_usage_limit '2MB') bulk"));
  t.ok(writes() - before > pages / 2, "it wrote the pages itself");
  t.ok(count > 0 && count < pages / 10, `${count} syncs for ${pages} vacuumed pages`);
});

test("the quorum gets the WAL of bulk work before anybody waits for it", async (t) => {
  // The WAL writer's own rounds would need 40 s for these five steps, and nothing else flushes.
  const settings = ["autovacuum = off", "wal_buffers = 64MB", "wal_writer_delay = 10s"];
  const n1 = (await threeNodes(t, majority, settings)).node("n1");
  const client = await n1.connect();
  await client.query("begin");
  const hasFlushed = "select count(*) from pg_stat_replication where flush_lsn >";
  let from: string | undefined;
  let steps = 0;
  const allSent = async (): Promise<boolean> => {
    if (from === undefined) {
      from = await n1.value("select pg_current_wal_insert_lsn()");
      await client.query(
        "select pg_logical_emit_message(true, 'bulk', repeat('x', 8000)) from generate_series(1, 500)",
      );
    } else if ((await n1.value(`${hasFlushed} '${from}'`)) === "2") {
      from = undefined;
      steps++;
    }
    return steps === 5;
  };
  await t.resolves(poll(allSent, { what: "the followers to get each step", timeoutMs: 20_000 }));
});
