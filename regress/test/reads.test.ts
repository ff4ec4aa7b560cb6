// needs: postgres
/**
 * Reads that need proof: a leader that was paused or isolated answers nothing out of date, a follower knows how old
 * its contents are. Clocks of one machine, so what clocks at different rates do is left to the simulator.
 */
import { readdirSync, readFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { isAlive, poll, sendSignal, waitForExit } from "@quorate/common";
import { type Cluster, expectOk, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { untilApplied } from "@quorate/lab/servers/dropped-tail.ts";
import { freezeReceiver, threeNodes, untilWaiting } from "@quorate/lab/servers/three-nodes.ts";
import type pg from "pg";
import { type Test, test } from "tap";

const leaseMs = 400;
const cannotRead = { code: "QR003" };
const leased = [`quorate.lease = ${leaseMs}ms`, "quorate.read_timeout = 1s"];

/** The server and all its processes stand still, as on a machine that is paused. Returns what lets them go on. */
function freeze(server: Server): () => void {
  const pids = [server.pid(), ...childrenOf(server.pid())];
  for (const pid of pids) {
    sendSignal(pid, "SIGSTOP");
  }
  return () => {
    for (const pid of pids) {
      sendSignal(pid, "SIGCONT");
    }
  };
}

function childrenOf(parent: number): number[] {
  return readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .map(Number)
    .filter((pid) => {
      try {
        const fields = readFileSync(`/proc/${pid}/stat`, "utf8")
          .replace(/^.*\) /, "")
          .split(" ");
        return Number(fields[1]) === parent;
      } catch {
        return false; // it has just ended
      }
    });
}

const count = async (client: pg.Client): Promise<string> =>
  (await client.query<{ n: string }>("select count(*)::text as n from t")).rows[0]?.n ?? "";

/** n2 leads term 3 with n3, as a coordinator would make it that has waited for the lease; one row more. */
async function replaceLeader(cluster: Cluster): Promise<void> {
  // The old leader can renew its lease until both are fenced.
  for (const id of ["n3", "n2"]) {
    expectOk(await cluster.node(id).ask({ cmd: "fence", term: 3 }));
  }
  const fenced = performance.now();
  await cluster.lead("n2", 3, "2(n1,n2,n3)", ["n3"]);
  const elapsed = performance.now() - fenced;
  await new Promise((resolve) => setTimeout(resolve, Math.max(0, leaseMs - elapsed))); // the wait itself
  await cluster.node("n2").sql("insert into t values (1)");
}

async function pausedLeader(t: Test, options: string): Promise<{ answer: Promise<string> }> {
  const cluster = await threeNodes(t, "2(n1,n2,n3)", leased);
  const n1 = cluster.node("n1");
  const client = await n1.connect(options);
  t.equal(await count(client), "0");
  const thaw = freeze(n1);
  const answer = count(client); // it is in the socket when the server goes on
  answer.catch(() => undefined);
  try {
    await replaceLeader(cluster);
  } finally {
    thaw();
  }
  return { answer };
}

test("a leader that was paused while it was replaced answers no read", async (t) => {
  const { answer } = await pausedLeader(t, "");
  await t.rejects(answer, cannotRead);
});

test("the same with a heartbeat for each read", async (t) => {
  const { answer } = await pausedLeader(t, "-cquorate.read_proof=heartbeat");
  await t.rejects(answer, cannotRead);
});

test("control: without proof it answers with what is out of date", async (t) => {
  const { answer } = await pausedLeader(t, "-cquorate.read_proof=none");
  t.equal(await answer, "0", "the row of term 3 is missing");
});

/** Nothing of it writes in the end, or it answers before it does. */
const answersFromData = [
  "update accounts set seen = true where email = 'new@x'",
  "delete from accounts where email = 'new@x'",
  "insert into accounts values ('gone@x') on conflict do nothing",
  "insert into accounts values ('gone@x')",
  "begin; update accounts set seen = true returning email",
  "merge into accounts a using (values ('new@x')) v (e) on a.email = v.e when matched then delete",
  "with gone as (delete from accounts where email = 'new@x' returning 1) select count(*) from gone",
  "explain (analyze, costs off) update accounts set seen = true where email = 'new@x'",
  "prepare u as delete from accounts where email = 'new@x'; execute u",
  "do $$ begin delete from accounts where email = 'new@x'; raise notice '%', found; end $$",
  "do $$ begin raise notice '%', to_regclass('made_later'); end $$",
  "begin; declare c cursor for select email from accounts; fetch c",
  "truncate accounts_log, accounts_log_missing",
  "drop table if exists made_later",
  "create table if not exists dropped_later ()",
  "select * from made_later",
];

async function replacedLeader(t: Test, options: string) {
  const cluster = await threeNodes(t, "2(n1,n2,n3)", leased);
  const n1 = cluster.node("n1");
  await n1.sql("create table accounts (email text primary key, seen boolean); create table dropped_later ()");
  await n1.sql("create table accounts_log (); insert into accounts values ('gone@x')");
  const clients = await Promise.all(answersFromData.map(() => n1.connect(options)));
  await untilApplied(n1, cluster.node("n2"));
  await replaceLeader(cluster);
  await cluster.node("n2").sql("delete from accounts; insert into accounts values ('new@x')");
  await cluster.node("n2").sql("create table made_later (); drop table dropped_later");
  return { n1, clients };
}

test("a replaced leader gives no answer from its data, be it to a statement that writes", async (t) => {
  const { n1, clients } = await replacedLeader(t, "-cstatement_timeout=60s");
  let answers = 0;
  const ended = clients.map((client, i) =>
    client.query(answersFromData[i] ?? "").then(
      () => {
        answers++;
        return "answered";
      },
      (error: pg.DatabaseError) => {
        if (error.code !== "57P01") {
          answers++;
        }
        return `${error.code}: ${error.detail}`;
      },
    ),
  );
  const reads = 1; // the cursor's; the others wait as long as for the quorum
  await n1.untilStatus("the cursor was refused", () => answers >= reads);
  expectOk(await n1.ask({ cmd: "fence", term: 3 }));
  for (const [i, end] of (await Promise.all(ended)).entries()) {
    t.match(end, /^QR003|^57P01: Nothing of the request was committed/, answersFromData[i] ?? "");
  }
});

test("control: without proof it gives all of them", async (t) => {
  const { clients } = await replacedLeader(t, "-cquorate.read_proof=none -cstatement_timeout=60s");
  for (const [i, client] of clients.entries()) {
    const end = await client.query(answersFromData[i] ?? "").then(
      () => "answered",
      (error: pg.DatabaseError) => error.code,
    );
    t.match(end, /answered|23505|42P01/, answersFromData[i] ?? "");
    await client.end(); // and its locks
  }
});

test("an isolated leader stops answering, a writer waits, and all goes on with the quorum", async (t) => {
  const cluster = await threeNodes(t, "2(n1,n2,n3)", leased);
  const n1 = cluster.node("n1");
  const reader = await n1.connect();
  const local = await n1.connect("-cquorate.read_proof=none");
  const writer = await n1.connect();
  const copier = await n1.connect();
  t.equal(await count(reader), "0");

  const thaw = ["n2", "n3"].map((id) => freezeReceiver(cluster.node(id)));
  await poll(
    () =>
      count(reader).then(
        () => undefined,
        () => true,
      ),
    { what: "the lease to end", timeoutMs: 20_000 },
  );
  await t.rejects(count(reader), cannotRead);
  await t.rejects(copier.query("copy t to stdout"), cannotRead, "COPY is a read");
  await t.rejects(reader.query("select lo_get(1)"), cannotRead, "so is a function");
  t.equal(await count(local), "0");
  const insert = writer.query("insert into t values (1)");
  const waiting = "select 1 from pg_stat_activity where query like 'insert%' and wait_event like 'Quorum%'";
  await poll(async () => (await local.query(waiting)).rows.length === 1, {
    what: "the writer to wait",
    timeoutMs: 20_000,
  });
  t.equal(await count(local), "0", "what waits is not visible");

  for (const go of thaw) {
    go();
  }
  await insert;
  t.equal(await count(reader), "1");
});

/** What a backend that is busy when its postmaster is killed answers to the next statement of the same request. */
async function orphanedBackend(t: Test, options: string, table = "t"): Promise<{ answer: Promise<string> }> {
  const cluster = await threeNodes(t, "2(n1,n2,n3)", ["quorate.lease = 60s"]);
  const n1 = cluster.node("n1");
  const client = await n1.connect(options);
  const { rows } = await client.query<{ pid: number }>("select pg_backend_pid() as pid");
  const backend = rows[0]?.pid ?? 0;
  t.teardown(() => {
    if (isAlive(backend)) {
      sendSignal(backend, "SIGKILL");
    }
  });
  const busy = "do $$ begin while (pg_stat_file('go', true)).size is null loop end loop; end $$";
  const answer = client
    .query(`${busy}; select count(*)::text as n from ${table}`)
    .then((results) => String((results as unknown as pg.QueryResult[])[1]?.rows[0]?.n));
  answer.catch(() => undefined);
  await n1.untilValue(
    `select (query like 'do %' and state = 'active')::text from pg_stat_activity where pid = ${backend}`,
    "true",
  );
  sendSignal(n1.pid(), "SIGKILL");
  await waitForExit(n1.pid(), { timeoutMs: 20_000 });
  t.ok(isAlive(backend), "the backend has not noticed");
  await writeFile(path.join(n1.data, "go"), "");
  return { answer };
}

test("a backend whose postmaster was killed answers no read, whatever the lease", async (t) => {
  const { answer } = await orphanedBackend(t, "");
  await t.rejects(answer, { code: "57P01" });
});

test("control: without proof it does", async (t) => {
  const { answer } = await orphanedBackend(t, "-cquorate.read_proof=none");
  t.equal(await answer, "0");
});

test("nor does it say that a table is missing, which the next leader may have made", async (t) => {
  const { answer } = await orphanedBackend(t, "", "newer");
  await t.rejects(answer, cannotRead);
});

test("a cohort of one needs no proof from anybody", async (t) => {
  const cluster = await makeCluster({ nodes: 1, settings: leased });
  t.teardown(() => cluster.dispose());
  const n1 = cluster.node("n1");
  await n1.start();
  await cluster.lead("n1", 2, "1(n1)");
  await n1.sql("create table t (a int)");
  t.equal(await count(await n1.connect()), "0");
  t.equal(await count(await n1.connect("-cquorate.read_proof=heartbeat")), "0");
});

test("a follower knows how old its contents are, and refuses what is older than wanted", async (t) => {
  const cluster = await threeNodes(t, "2(n1,n2,n3)", leased);
  const n2 = cluster.node("n2");
  const bounded = await n2.connect("-cquorate.max_staleness=5s");
  const strict = await n2.connect("-cquorate.max_staleness=200ms -cquorate.staleness_timeout=300ms");
  t.equal(await count(bounded), "0");
  t.equal(await n2.value("select quorate.staleness() < interval '5 s'"), "t");

  const thaw = freeze(cluster.node("n1"));
  t.teardown(thaw);
  await n2.untilValue("select quorate.staleness() > interval '600 ms'", "t");
  await t.rejects(count(strict), cannotRead);
  t.equal(await n2.value("select count(*) from t"), "0", "without a limit it answers");
  thaw();
  await poll(() => count(strict).catch(() => undefined), { what: "fresh contents", timeoutMs: 20_000 });
});

test("the word of a leader that has lost its quorum makes nothing fresh", async (t) => {
  const cluster = await threeNodes(t, "3(n1,n2,n3)", leased);
  const n2 = cluster.node("n2");
  await n2.untilValue("select quorate.staleness() < interval '1 s'", "t");
  const thaw = freezeReceiver(cluster.node("n3"));
  t.teardown(thaw);
  await n2.untilValue("select quorate.staleness() > interval '1500 ms'", "t");
  const { receiver } = await n2.untilStatus(
    "has heard from the leader since then",
    (status) => (status.receiver?.lastMessageAgeMs ?? Number.POSITIVE_INFINITY) < 1500,
  );
  t.match(receiver, { state: "streaming" });
  t.equal(
    await n2.value("select quorate.staleness() > interval '1500 ms'"),
    "t",
    "and is stale all the same",
  );
});

test("an observer gets what is committed and nothing else", async (t) => {
  const cluster = await makeCluster({ nodes: 3 });
  t.teardown(() => cluster.dispose());
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  for (const server of cluster.servers) {
    await server.start();
  }
  await cluster.lead("n1", 2, "2(n1,n2)", ["n2"]);
  const conninfo = n1.conninfoFor("n3").replace("quorate.member", "quorate.observer");
  expectOk(await n3.ask({ cmd: "fence", term: 2 }));
  expectOk(await n3.ask({ cmd: "follow", term: 2, leader: "n1", conninfo }));
  await n1.sql("create extension quorate; create table t (a int)");
  await n3.untilValue("select count(*) from t", "0");
  t.equal(await n1.value("select member from quorate.followers where node = 'n3'"), "f");

  const thaw = freezeReceiver(n2);
  t.teardown(thaw);
  const insert = (await n1.connect()).query("insert into t select generate_series(1, 10000)");
  await untilWaiting(n1, 1);
  const { commitLsn, flushedLsn } = await n1.status();
  const beyond = async (lsn: string, server: Server) =>
    (await n1.sql(`select '${(await server.status()).receivedLsn}'::pg_lsn > '${lsn}'`))[0]?.[0];
  t.equal(await beyond(commitLsn ?? "0/0", n1), "t", "the leader has a tail");
  t.equal(
    await n1.value(
      `select sent_lsn <= '${commitLsn}' from pg_stat_replication where application_name = 'n3'`,
    ),
    "t",
  );
  t.equal(await beyond(commitLsn ?? "0/0", n3), "f", "the observer has none of it");
  thaw();
  await insert;
  await n3.untilValue("select count(*) from t", "10000");
  await n3.untilValue(`select pg_last_wal_replay_lsn() >= '${flushedLsn}'`, "t");
});
