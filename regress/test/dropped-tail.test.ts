// needs: postgres
/**
 * What a tail that the quorum never had leaves on its author's disk, and what becomes of it when the next leader gives
 * the same numbers (transaction IDs, file numbers) to others.
 */
import { once } from "node:events";
import { lstat, readdir, rm, symlink } from "node:fs/promises";
import net from "node:net";
import path from "node:path";
import { poll, runAsPostgres, sleep } from "@quorate/common";
import { expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import {
  cutOff,
  leadAgain,
  lsnOf,
  nextLeader,
  quiet,
  rejoin,
  statusInXact,
  untilApplied,
} from "@quorate/lab/servers/dropped-tail.ts";
import { majority, threeNodes, untilWaiting } from "@quorate/lab/servers/three-nodes.ts";
import { type Test, test } from "tap";

const nextXid = async (server: Server) =>
  Number(await server.value("select pg_snapshot_xmax(pg_current_snapshot())"));

/** Statements on a connection of their own, the last of which waits for a quorum that doesn't come. */
async function begin(server: Server, ...statements: readonly string[]): Promise<void> {
  const client = await server.connect();
  for (const each of statements.slice(0, -1)) {
    await client.query(each);
  }
  client.query(statements.at(-1) ?? "").catch(() => undefined);
}

/** More than a new leader leaves out (patch 0062). */
const lostXids = 300;

/** The tail's transactions are marked as aborted on n1's disk. Then n2 leads, and n1 follows. */
async function staleAborts(t: Test, firstXid = 0) {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  await n1.sql(`do $$ begin
    for i in ${await nextXid(n1)} .. ${firstXid - 1} loop
      begin insert into t values (i); exception when others then null; end;
    end loop;
  end $$; truncate t`);
  await n1.sql("checkpoint");
  const first = await nextXid(n1);
  await untilApplied(n1, n2);
  const cut = cutOff(cluster);
  const client = await n1.connect();
  for (let i = 0; i < lostXids; i++) {
    await client.query("begin; insert into t values (-1); rollback");
  }
  await begin(n1, "checkpoint");
  await poll(async () => (await statusInXact(n1, first + lostXids - 1)) === "aborted", {
    what: "marks on disk",
    timeoutMs: 20_000,
  });
  await cut.drop();
  await nextLeader(cluster);
  const ofTail = (xid: unknown) => Number(xid) >= first && Number(xid) < first + lostXids;
  return { cluster, n1, n2, ofTail };
}

for (const [where, firstXid] of [
  ["within a page of pg_xact", 0],
  ["across pages of pg_xact", 32_760],
] as const) {
  test(`a prepared transaction has the ID of one that was aborted in a dropped tail, ${where}`, async (t) => {
    const { cluster, n1, n2, ofTail } = await staleAborts(t, firstXid);
    const client = await n2.connect();
    for (const gid of ["p", "q", "r"]) {
      await client.query("begin; insert into t select generate_series(1, 100)");
      const { rows } = await client.query("select pg_current_xact_id()::text as xid");
      t.ok(ofTail(rows[0].xid), `transaction ${rows[0].xid} is one of the tail's`);
      for (let i = 0; i < 5; i++) {
        await client.query("savepoint s; insert into t values (0)");
      }
      await client.query(`prepare transaction '${gid}'`);
    }
    await untilApplied(n2, n1);
    await leadAgain(cluster);
    for (const gid of ["p", "q", "r"]) {
      await n1.sql(`commit prepared '${gid}'`);
    }
    t.same(await n1.sql("select count(*) from t"), [["315"]]);
  });
}

test("a transaction runs under the ID of one that was aborted in a dropped tail", async (t) => {
  const { cluster, n1, n2, ofTail } = await staleAborts(t);
  const client = await n2.connect();
  await client.query("begin; insert into t select generate_series(1, 100)");
  const { rows } = await client.query("select pg_current_xact_id()::text as xid");
  t.ok(ofTail(rows[0].xid), `transaction ${rows[0].xid} is one of the tail's`);
  await n2.sql("create table other (a int)");
  await n2.sql("checkpoint");
  await untilApplied(n2, n1);
  await n1.sql("checkpoint");
  await n1.stop();
  await rejoin(cluster);
  t.same(await n1.sql("select count(*) from t"), [["0"]], "not committed yet");
  await client.query("commit");
  await untilApplied(n2, n1);
  t.same(await n1.sql("select count(*) from t"), [["100"]]);
  await leadAgain(cluster);
  await n1.sql("vacuum t");
  for (const each of cluster.servers) {
    await each.untilValue("select count(*) from t", "100");
  }
});

test("tables have the file numbers of others of a dropped tail, logged or not", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  // Otherwise the checkpoint that follows a promotion could wait for the quorum, too.
  await n1.sql("checkpoint");
  await untilApplied(n1, n2);
  const cut = cutOff(cluster);
  const client = await n1.connect();
  // object IDs are logged 8192 at a time, and both leaders count from the same number
  await client.query("begin; select max(lo_create(0)::bigint) from generate_series(1, 8300)");
  await client.query("create unlogged table staging (a int)");
  await client.query("create table plain (a int); insert into plain values (1)");
  const { rows } = await client.query(
    "select pg_relation_filenode('staging') as staging, pg_relation_filenode('plain') as plain",
  );
  const file = Number(rows[0].staging);
  const database = await n1.value("select oid from pg_database where datname = 'postgres'");
  const directory = path.join(n1.data, "base", String(database));
  const left = [`${file}_init`, `${rows[0].plain}`].map((name) => path.join(directory, name));
  await begin(n1, "insert into t values (0)"); // a commit writes the log to the disk
  await untilWaiting(n1, 1);
  await cut.drop();
  await runAsPostgres("cp", ["-a", ...left, cluster.dir]);
  await nextLeader(cluster);
  for (const each of left) {
    await t.rejects(lstat(each), "the log of the tail tells what to remove");
  }
  // unless that part of the log had not reached the disk
  for (const each of left) {
    await runAsPostgres("cp", ["-a", path.join(cluster.dir, path.basename(each)), each]);
  }

  await n2.sql(`do $$ begin while lo_create(0) < ${file - 1} loop end loop; end $$`);
  await n2.sql("create table orders (a int)");
  await n2.sql("create unlogged table scratch (a int)");
  await n2.sql("insert into orders select generate_series(1, 10000)");
  t.equal(await n2.value("select pg_relation_filenode('orders')"), String(file), "the number is used again");
  t.equal(await n2.value("select pg_relation_filenode('scratch')"), String(rows[0].plain), "the other, too");
  await untilApplied(n2, n1);
  for (const each of left) {
    await t.rejects(lstat(each), "nothing is left of the old table");
  }
  await n2.sql("checkpoint");
  await untilApplied(n2, n1);
  await n1.sql("checkpoint");
  await n1.stop();
  await rejoin(cluster);
  t.same(await n1.sql("select count(*) from orders"), [["10000"]]);
  await leadAgain(cluster);
  t.same(await n1.sql("select count(*) from orders"), [["10000"]]);
});

test("a state file of a prepared transaction is never ahead of the restart", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const n1 = cluster.node("n1");
  const client = await n1.connect();
  await client.query("begin; insert into t select generate_series(1, 100)");
  // so that the transaction is older than the checkpoint, and its PREPARE isn't
  for (let i = 0; i < 2; i++) {
    await n1.sql("checkpoint");
  }
  await client.query("prepare transaction 'p'");
  await untilApplied(n1, cluster.node("n2"));
  const cut = cutOff(cluster);
  await begin(n1, "checkpoint");
  await poll(async () => (await readdir(path.join(n1.data, "pg_twophase"))).length === 1, {
    what: "a state file",
    timeoutMs: 20_000,
  });
  await cut.drop();
  await nextLeader(cluster);
  await leadAgain(cluster);
  await n1.sql("commit prepared 'p'");
  t.same(await n1.sql("select count(*) from t"), [["100"]]);
});

test("COMMIT PREPARED after an orderly restart, then a crash", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await n1.sql("begin; insert into t select generate_series(1, 1000); prepare transaction 'p'");
  for (const each of [n1, n2, n3]) {
    await each.stop();
  }
  for (const each of [n1, n2, n3]) {
    await each.start();
  }
  // the next start begins at the shutdown's checkpoint, too
  process.kill(await n1.untilChild(/checkpointer/), "SIGSTOP");
  await cluster.lead("n1", 3, majority, ["n2", "n3"]);
  await n1.sql("commit prepared 'p'");
  await untilApplied(n1, n2);
  await untilApplied(n1, n3);
  for (const each of [n1, n3]) {
    await each.kill9();
    await each.start();
    const count = await poll(() => each.value("select count(*) from t").catch(() => undefined), {
      what: `${each.id} to answer`,
      timeoutMs: 20_000,
    });
    t.equal(count, "1000", `on ${each.id}, which nobody leads yet`);
  }
  await cluster.lead("n2", 4, majority, ["n1", "n3"]);
  for (const each of [n1, n3]) {
    await untilApplied(n2, each);
    t.same(await each.sql("select count(*) from t"), [["1000"]], `on ${each.id}`);
  }
});

/** Each node gets a location of its own, as it would have on a machine of its own. */
async function makeTablespace(leader: Server, dir: string, servers: readonly Server[]): Promise<string> {
  const common = path.join(dir, "fast");
  await runAsPostgres("mkdir", [common]);
  await leader.sql(`create tablespace fast location '${common}'`);
  const oid = String(await leader.value("select oid from pg_tablespace where spcname = 'fast'"));
  for (const each of servers) {
    await untilApplied(leader, each);
    const link = path.join(each.data, "pg_tblspc", oid);
    const own = `${common}.${each.id}`;
    await runAsPostgres("cp", ["-a", common, own]);
    await rm(link);
    await symlink(own, link);
  }
  return path.join("pg_tblspc", oid);
}

test("DROP TABLESPACE", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  const link = await makeTablespace(n1, cluster.dir, cluster.servers);
  await n1.sql("checkpoint");
  await untilApplied(n1, n2);
  const cut = cutOff(cluster);
  await begin(n1, "drop tablespace fast");
  await untilWaiting(n1, 1);
  await cut.drop();
  await nextLeader(cluster);
  await n2.sql("create table far tablespace fast as select generate_series(1, 100) as a");
  await untilApplied(n2, n1);
  t.ok((await lstat(path.join(n1.data, link))).isSymbolicLink(), "the dropped tail has removed nothing");
  await n1.stop();
  await rejoin(cluster);
  t.same(await n1.sql("select count(*) from far"), [["100"]]);
});

test("CREATE TABLESPACE", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const n1 = cluster.node("n1");
  const location = path.join(cluster.dir, "fast");
  await runAsPostgres("mkdir", [location]);
  // Otherwise the checkpoint that follows a promotion could wait for the quorum, too.
  await n1.sql("checkpoint");
  await untilApplied(n1, cluster.node("n2"));
  const cut = cutOff(cluster);
  await begin(n1, `create tablespace fast location '${location}'`);
  await untilWaiting(n1, 1);
  await cut.drop();
  await nextLeader(cluster);
  t.same(await readdir(path.join(n1.data, "pg_tblspc")), [], "no link is left");
  await leadAgain(cluster);
  await n1.sql(`create tablespace fast location '${location}'`);
});

test("the leader dies between the two records of DROP TABLESPACE, then a follower", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  const link = await makeTablespace(n1, cluster.dir, cluster.servers);
  await n1.sql("checkpoint");
  await untilApplied(n1, n3);
  await n3.sql("checkpoint");
  await n1.sql("create table far (a int) tablespace fast");
  await n1.sql("drop table far");
  await n1.sql("checkpoint"); // removes its file, so that DROP TABLESPACE needs no checkpoint of its own
  const cut = cutOff(cluster);
  const client = await n1.connect();
  const { rows } = await client.query("select pg_backend_pid() as pid");
  client.query("drop tablespace fast").catch(() => undefined);
  await untilWaiting(n1, 1);
  process.kill(rows[0].pid, "SIGSTOP"); // it won't write its commit
  cut.heal();
  const gone = () =>
    lstat(path.join(n3.data, link)).then(
      () => false,
      () => true,
    );
  await poll(gone, { what: "n3 to replay the drop", timeoutMs: 20_000 });
  await untilApplied(n1, n2);
  for (const each of [n1, n3]) {
    await each.kill9();
  }
  await n3.start();
  await cluster.lead("n2", 3, majority, ["n3"]);
  await untilApplied(n2, n3);
  t.ok(await gone(), "replayed again");
  await n2.sql("drop tablespace fast");
});

test("a dropped tail isn't replayed after a crash, on the way to a timeline whose history is new", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  await n1.sql("checkpoint");
  await untilApplied(n1, n2);
  const cut = cutOff(cluster);
  await begin(n1, "insert into t values (-1)");
  await untilWaiting(n1, 1);
  await cut.drop();
  await nextLeader(cluster);
  // n1's log ends in term 3, but its pg_control still has the timeline with the tail.
  await n1.kill9();
  await n2.sql("insert into t select generate_series(1, 100000)");
  await n2.kill9();
  await n2.start();
  await cluster.lead("n3", 4, majority, ["n2"]);
  await n1.start();
  await cluster.follow("n1", "n3", 4);
  await untilApplied(n3, n1);
  await n1.untilValue("select count(*) from t", "100000");
  t.equal(await n1.value("select min(a) from t"), "1", "the tail's row is not there");
});

test("a failed candidate doesn't replay the record of its term", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  await untilApplied(n1, n2);
  expectOk(await n2.ask({ cmd: "fence", term: 3 }));
  await n1.sql("insert into t select generate_series(1, 100000)");
  expectOk(await n2.ask({ cmd: "elect", term: 3, rule: majority, ruleset: { version: 3, text: "{}" } }));
  await n1.kill9();
  await n1.start();
  await cluster.lead("n3", 4, majority, ["n1"]);
  expectOk(await n2.ask({ cmd: "fence", term: 4 }));
  await cluster.follow("n2", "n3", 4);
  await untilApplied(n3, n2);
  t.equal(await n2.value("select count(*) from t"), "100000");
});

/** Once passes on only the first megabyte of what the server sends, and the rest after `resume`, until the client leaves. */
async function stallingRelay(t: Test, dir: string, server: Server, client: Server) {
  const conninfo = server.conninfoFor(client.id);
  const socketIn = (directory: string) => path.join(directory, ".s.PGSQL.5432");
  const directory = /^host=(\S+)/.exec(conninfo)?.[1] ?? "";
  const stalled = Promise.withResolvers<() => Promise<unknown>>();
  let hasStalled = false;
  const relay = net.createServer((near) => {
    const far = net.connect(socketIn(directory));
    for (const each of [near, far]) {
      each.on("error", () => undefined);
      t.teardown(() => each.destroy());
    }
    near.pipe(far);
    far.on("end", () => near.end());
    far.on("data", function forward(bytes) {
      near.write(bytes);
      if (far.bytesRead > 1_000_000 && !hasStalled) {
        hasStalled = true;
        far.off("data", forward).pause();
        stalled.resolve(() => new Promise((resolve) => far.pipe(near).on("close", resolve)));
      }
    });
  });
  t.teardown(() => relay.close());
  await once(relay.listen({ path: socketIn(dir), writableAll: true }), "listening");
  return { conninfo: conninfo.replace(directory, dir), untilStalled: stalled.promise };
}

test("a fetch that stalls through a later election doesn't learn of that term's commits", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  await untilApplied(n1, n2);
  const cut = cutOff(cluster);
  await begin(n1, "insert into t select generate_series(-100000, -1)");
  await untilWaiting(n1, 1);
  await cut.drop();
  await n1.start();
  const target = expectOk(await n1.ask({ cmd: "fence", term: 3 })).position;
  const { conninfo, untilStalled } = await stallingRelay(t, cluster.dir, n1, n3);
  const fetched = n3.ask({ cmd: "fetch", term: 3, from: "n1", conninfo, target, timeoutMs: 60_000 });
  const resume = await untilStalled;

  const fork = expectOk(await n2.ask({ cmd: "fence", term: 4 })).position?.lsn;
  await cluster.lead("n2", 4, majority, ["n1"]);
  await n2.sql("insert into t select generate_series(1, 10000)");
  await untilApplied(n2, n1);
  await sleep(600); // two heartbeats of the stalled walsender
  await resume();
  const { commitLsn } = await n3.status();
  t.ok(lsnOf(commitLsn) <= lsnOf(fork), `${commitLsn} isn't beyond the fork at ${fork}`);

  expectOk(await n3.ask({ cmd: "fence", term: 4 }));
  t.notOk((await fetched).ok, "the fetch has failed");
  await cluster.follow("n3", "n2", 4);
  await untilApplied(n2, n3);
  t.equal(await n3.value("select count(*) from t"), "10000");
});
