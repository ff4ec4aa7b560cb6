// needs: postgres
/**
 * What a leader without its quorum may leave behind besides data pages (docs/internals/protocol.md#what-doesnt-wait-for-the-quorum): numbers that its
 * successor uses again, files that no LSN guards, clients that were told something.
 */
import { poll, sendSignal } from "@quorate/common";
import { type Cluster, expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import {
  cutOff,
  leadAgain,
  lsnOf,
  nextLeader,
  quiet,
  untilApplied,
} from "@quorate/lab/servers/dropped-tail.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import type pg from "pg";
import { test } from "tap";

const nodesOf = (cluster: Cluster) =>
  ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];

/** The first column of the answer, or "waits" if the quorum is waited for. */
async function outcome(server: Server, client: pg.Client, text: string): Promise<string> {
  const { rows } = await client.query<{ pid: number }>("select pg_backend_pid() as pid");
  let answer: string | undefined;
  client.query({ text, rowMode: "array" }).then(
    (result) => {
      answer = String((result.rows[0] as unknown[] | undefined)?.[0]);
    },
    () => undefined, // the server dies in the end
  );
  return await poll(
    async () => {
      const waits = await server.value(
        `select wait_event from pg_stat_activity where pid = ${rows[0]?.pid} and wait_event = 'QuorumWait'`,
      );
      return answer ?? (waits === undefined ? undefined : "waits");
    },
    { what: `an answer or a wait: ${text}`, timeoutMs: 20_000 },
  );
}

test("numbers and files of a dropped tail", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2] = nodesOf(cluster);
  await n1.sql("checkpoint");
  await untilApplied(n1, n2);
  const cut = cutOff(cluster);

  const writer = await n1.connect();
  await writer.query("begin; insert into t values (-1)");
  const lost = await outcome(n1, writer, "select pg_current_xact_id()");
  t.match(lost, /^\d+$/, "a transaction is told its ID");
  t.equal(await outcome(n1, writer, "commit"), "waits");

  const origin = await n1.connect();
  await origin.query("begin; select pg_replication_origin_create('lost')");
  t.equal(
    await outcome(n1, origin, "select pg_replication_origin_advance('lost', 'FF/0')"),
    "waits",
    "the progress of an origin waits for the quorum",
  );
  t.equal(
    await outcome(n1, await n1.connect(), "select pg_create_restore_point('lost')"),
    "waits",
    "a restore point, too",
  );

  const waste = `do $$ begin
    for i in 1..300 loop begin insert into t values (-1); raise 'x'; exception when others then null; end; end loop;
    raise 'enough';
  end $$`;
  await t.rejects(n1.sql(waste), /enough/);
  t.equal(
    await outcome(n1, await n1.connect(), "select pg_current_xact_id()"),
    "waits",
    "an ID that the next leader might give to somebody else is not shown",
  );

  const checkpoint = await n1.connect();
  checkpoint.query("checkpoint").catch(() => undefined);
  await n1.untilValue(
    "select count(*) from pg_stat_activity where backend_type = 'checkpointer' and wait_event = 'QuorumWait'",
    "1",
  );

  await cut.drop();
  await nextLeader(cluster);
  for (let i = 0; i < 30; i++) {
    await n2.sql("insert into t values (1)");
  }
  t.equal(await n2.value(`select pg_xact_status('${lost}')`), "aborted", "the ID has not been used again");
  await n2.sql("select pg_replication_origin_create('next')");
  await untilApplied(n2, n1);
  await leadAgain(cluster);
  t.equal(
    await n1.value("select coalesce(pg_replication_origin_progress('next', false)::text, 'none')"),
    "none",
    "an origin doesn't begin where a lost one was",
  );
});

test("changed parameters of a leader whose record is dropped", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = nodesOf(cluster);
  await untilApplied(n1, n2);
  await n1.kill9();
  await n1.configure("track_commit_timestamp = on");
  await nextLeader(cluster);
  // Otherwise the checkpoint that follows n2's promotion could be committed without n1, which leads next.
  await n2.sql("checkpoint");
  await untilApplied(n2, n1);
  await untilApplied(n2, n3);

  // n1 begins a term and loses its quorum right after that has its first record
  for (const node of [n1, n2, n3]) {
    expectOk(await node.ask({ cmd: "fence", term: 4 }));
  }
  const ruleset = { version: 4, text: '{"term":4}' };
  expectOk(await n1.ask({ cmd: "elect", term: 4, rule: majority, ruleset }));
  const before = await n1.untilStatus("is elected", ({ state }) => state === "elected");
  const startup = n1.child(/startup/);
  sendSignal(startup, "SIGSTOP");
  for (const node of [n2, n3]) {
    await node.kill9(); // n2 has led
    await node.start();
    await cluster.follow(node.id, "n1", 4);
  }
  await n1.untilStatus(
    "its term is committed",
    ({ commitLsn }) => lsnOf(commitLsn) > lsnOf(before.commitLsn),
  );
  for (const node of [n2, n3]) {
    await node.untilStatus("streams", ({ receiver }) => receiver?.state === "streaming");
  }
  await n1.untilStatus("n2 has what is committed", ({ commitLsn, followers }) =>
    followers.some(({ node, flushedLsn }) => node === "n2" && lsnOf(flushedLsn) >= lsnOf(commitLsn)),
  );
  const cut = cutOff(cluster);
  sendSignal(startup, "SIGCONT");
  await n1.untilStatus("leads", ({ state }) => state === "leader");

  await cut.drop(5);
  await nextLeader(cluster, 5);
  await n2.sql(`do $$ begin for i in 1..2000 loop
    begin insert into t values (i); exception when others then null; end;
  end loop; end $$`);
  await n1.untilValue("select count(*) from t", "2000");
});

test("subtransactions under a second leader in a row, while a prepared transaction is open", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  const nextXid = async (server: Server) =>
    Number(await server.value("select pg_snapshot_xmax(pg_current_snapshot())"));
  await n1.sql("begin; insert into t values (1); prepare transaction 'open'");
  // pg_subtrans has 2048 on a page; a new leader leaves out 256
  const xid = await nextXid(n1);
  const page = (Math.floor((xid + 300) / 2048) + 1) * 2048;
  await n1.sql(`do $$ begin for i in ${xid} .. ${page - 101} loop
    begin insert into t values (i); exception when others then null; end;
  end loop; end $$`);
  for (const each of [n2, n3]) {
    await untilApplied(n1, each);
  }
  await n1.kill9();
  await cluster.lead("n2", 3, majority, ["n3"]);
  t.ok((await nextXid(n2)) > page, "what it left out goes over the end of a page");
  await untilApplied(n2, n3);
  await n2.kill9();
  await n2.start();
  await cluster.lead("n3", 4, majority, ["n2"]);
  await n3.sql("begin; savepoint s; insert into t values (5); release s; commit");
  await n3.sql("commit prepared 'open'");
  t.equal(await n3.value("select count(*) from t where a < 10"), "2");
});
