// needs: postgres
/** Faults of PostgreSQL 18.6 that extension/patches/18.6 mends. Later releases pass without those patches. */
import { readdir } from "node:fs/promises";
import path from "node:path";
import { poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { t as all, test } from "tap";
import { holdAt } from "../lib/debugger.ts";

const cluster = await makeCluster({ nodes: 1, settings: ["checkpoint_timeout = 1h", "autovacuum = off"] });
all.teardown(() => cluster.dispose());
const n1 = cluster.node("n1");
let term = 1;

async function start(): Promise<void> {
  await n1.start();
  await cluster.lead("n1", ++term, "1(n1)");
}

async function session() {
  const client = await n1.connect();
  return { client, pid: Number((await client.query("select pg_backend_pid() as pid")).rows[0].pid) };
}

/** Begins a checkpoint, and waits until it is either complete or waits for a backend. */
async function tryCheckpoint(): Promise<{ readonly done: Promise<unknown> }> {
  let isDone = false;
  const done = n1.sql("checkpoint").then(() => {
    isDone = true;
  });
  const waits = "select count(*) from pg_stat_activity where wait_event = 'CheckpointDelayStart'";
  await poll(async () => isDone || (await n1.value(waits)) === "1", {
    what: "the checkpoint",
    timeoutMs: 20_000,
  });
  return { done };
}

await start();

test("a rewrite keeps rows whose update was rolled back to a savepoint", async (t) => {
  const client = await n1.connect();
  const changes = [
    "update k set v = 9 where id < 3",
    "update k set id = id + 10",
    "update k set v = 8; savepoint deeper; update k set v = 9; release deeper",
    "select from k for key share; savepoint deeper; update k set v = 9",
    "delete from k",
  ];
  for (const sort of ["off", "on"]) {
    for (const change of changes) {
      await client.query(`drop table if exists k; create table k (id int primary key, v int);
        set enable_sort = ${sort}; set enable_indexscan = ${sort === "on" ? "off" : "on"}`);
      await client.query(`begin; insert into k values (1, 1), (2, 2), (3, 0); update k set v = 3 where id = 3;
        savepoint s; ${change}; rollback to s; cluster k using k_pkey; commit`);
      const rows = await n1.value("select string_agg(id || '=' || v, ' ' order by id) from k");
      t.equal(rows, "1=1 2=2 3=3", `${change}, with sort ${sort}`);
    }
  }
});

test("no row's JSON_VALUE depends on the row before", async (t) => {
  const documents = ['{"a":1}', '{"a":null}', '{"a":3}', "{}", null, '{"a":[]}', null, '{"a":4}'];
  const rows = documents.map((each) => `(${each === null ? "null" : `'${each}'`}::jsonb)`).join(", ");
  const cases = {
    "json_value(j, '$.a' returning jsonb)": "1,-,3,-,-,-,-,4",
    "json_value(j, '$.a' returning json)": "1,-,3,-,-,-,-,4",
    "json_value(j, '$.a' returning int default 7 on empty default 8 on error)": "1,-,3,7,-,8,-,4",
    "json_query(j, '$.a' empty object on empty)": "1,null,3,{},-,[],-,4",
    "json_exists(j, 'strict $.a' true on error)": "t,t,t,t,-,t,-,t",
  };
  for (const [call, expected] of Object.entries(cases)) {
    const values = await n1.sql(`select ${call} from (values ${rows}) v (j)`);
    t.equal(values.map(([value]) => value ?? "-").join(), expected, call);
  }
});

test("a multixact that was made during a checkpoint survives a crash", async (t) => {
  await n1.sql("create table m (id int primary key, v int); insert into m values (1, 1)");
  const [locker, updater] = [await session(), await session()];
  await locker.client.query("begin; select from m for key share");
  await n1.sql("checkpoint"); // else the next one waits for the page
  const hold = await holdAt(updater.pid, "RecordNewMultiXact");
  const update = updater.client.query("update m set v = 2");
  await hold.reached();
  const { done } = await tryCheckpoint();
  await hold.release();
  await Promise.all([update, done]);
  await n1.kill9();
  await start();
  t.same(await n1.sql("select v from m").catch(String), [["2"]]);
});

test("a transaction that was rolled back during a checkpoint is not prepared after a crash", async (t) => {
  await n1.sql("create table r (a int)");
  const { client, pid } = await session();
  await client.query("begin; insert into r values (1); prepare transaction 'r'");
  const hold = await holdAt(pid, "TransactionIdAbortTree");
  client.query("rollback prepared 'r'").catch(() => undefined);
  await hold.reached();
  const { done } = await tryCheckpoint();
  done.catch(() => undefined);
  await hold.kill();
  await n1.exited();
  await n1.forgetLocks();
  await start();
  t.same(await n1.sql("select gid from pg_prepared_xacts"), []);
});

test("a crash while a checkpoint writes the state file of a prepared transaction", async (t) => {
  await n1.sql("create table p (a int)");
  const { client } = await session();
  await client.query("begin; insert into p values (1)");
  await n1.sql("checkpoint"); // recovery removes the files of later transactions unread
  await client.query("prepare transaction 'p'");
  const hold = await holdAt(n1.child(/checkpointer/), "RecreateTwoPhaseFile", "write");
  n1.sql("checkpoint").catch(() => undefined);
  await hold.reached();
  await hold.kill();
  await n1.exited();
  await n1.forgetLocks();
  await start().finally(async () => t.notMatch(await n1.log(), /FATAL.*pg_twophase/));
  await n1.sql("checkpoint");
  await n1.sql("commit prepared 'p'");
  t.same(await n1.sql("select a from p"), [["1"]]);
  t.same(await readdir(path.join(n1.data, "pg_twophase")), [], "nothing is left");
});
