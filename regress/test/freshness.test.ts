// needs: postgres
/** A follower counts the age of what it shows from when the leader spoke, not from when it was heard. */
import { mkdir } from "node:fs/promises";
import { connect, createServer, type Socket } from "node:net";
import path from "node:path";
import { poll, sleep } from "@quorate/common";
import { expectOk } from "@quorate/lab/servers/cluster.ts";
import { threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

const delayMs = 2_000;
const promisedMs = 1_000;

/** All that `from` says arrives late, in order. */
function pipeLate(from: Socket, to: Socket, lateMs: number): void {
  from.on("data", (data) => setTimeout(() => to.write(data), lateMs));
  from.on("error", () => to.destroy());
  from.on("close", () => to.destroy());
}

test("what was long under way is not fresh", async (t) => {
  const cluster = await threeNodes(t);
  const [n1, n3] = [cluster.node("n1"), cluster.node("n3")];
  const slow = path.join(cluster.dir, "slow");
  await mkdir(slow, { mode: 0o755 });
  const proxy = createServer((follower) => {
    const leader = connect(path.join(n1.socketDirectory, ".s.PGSQL.5432"));
    pipeLate(follower, leader, 0);
    pipeLate(leader, follower, streaming ? delayMs : 0);
  });
  let streaming = false;
  await new Promise<void>((resolve) =>
    proxy.listen({ path: path.join(slow, ".s.PGSQL.5432"), writableAll: true }, resolve),
  );
  t.teardown(() => proxy.close());
  streaming = true;
  const conninfo = n1.conninfoFor("n3").replace(n1.socketDirectory, slow);
  await n3.kill9();
  await n3.start();
  expectOk(await n3.ask({ cmd: "follow", term: 2, leader: "n1", conninfo }));
  await n1.sql("insert into t values (1)");
  await n3.untilValue("select count(*) from t", "1");

  const reader = await n3.connect(`-cquorate.max_staleness=${promisedMs} -cquorate.staleness_timeout=100`);
  const old: string[] = [];
  for (let count = 2; count < 6; count++) {
    await n1.sql(`insert into t values (${count})`);
    await sleep(promisedMs + 100);
    const shown = await reader.query("select count(*) from t").then(
      ({ rows }) => Number(rows[0]?.count),
      (error: { code?: string }) => error.code,
    );
    if (shown !== "QR003" && Number(shown) < count) {
      old.push(`${shown} rows, not ${count}`);
    }
  }
  t.same(old, [], "a read is refused rather than answered from what is older than promised");
});

test("a read that has waited for fresh data sees that data", async (t) => {
  const cluster = await threeNodes(t, "2(n1,n2,n3)", ["quorate.lease = 1000"]);
  const [n1, n3] = [cluster.node("n1"), cluster.node("n3")];
  const [count, limit] = ["select count(*)::int from t", `set quorate.max_staleness = ${promisedMs}`];
  const ways = [
    [limit, count],
    [`prepare counting as ${count}`, "execute counting", limit, "execute counting"],
    [limit, "begin isolation level repeatable read", count],
    [`set quorate.read = current; ${count}`],
    ["begin", "set local quorate.read = 'bounded(1ms)'", count],
    ["begin", count, "set local quorate.read = session", count],
    ["set quorate.read = eventual", "begin", "set local quorate.read = leader", count],
    ["set quorate.read = leader", "begin", "set local quorate.read = current", count],
    ["begin", "set quorate.read = current", "commit and chain", count],
    ["set quorate.read = current", "begin", "commit and chain", count],
    ["set quorate.read = current", "begin", "set local quorate.read = eventual", "rollback; begin", count],
    ["set quorate.read = eventual", "begin", "reset all", "set local quorate.read = leader", count],
    [`begin; set quorate.read = current; commit; ${count}`],
    ["set quorate.read = 'bounded(1ms)'", "begin; reset all; set quorate.read = 'bounded(1ms)'", count],
    ["begin", `select set_config('quorate.read', 'bounded(${promisedMs}ms)', true)`, count],
  ];
  await n3.untilValue(count, "0");
  await n3.sql("select pg_wal_replay_pause()");
  await n3.untilValue("select pg_get_wal_replay_pause_state()", "paused");
  await n1.sql("insert into t values (1)");
  await sleep(promisedMs + 100);

  const read = async (texts: readonly string[], timeout: string) => {
    const client = await n3.connect(`-cquorate.staleness_timeout=${timeout}`);
    let seen: unknown;
    for (const text of texts) {
      seen = [await client.query(text)].flat().at(-1)?.rows[0]?.count;
    }
    return seen;
  };
  for (const texts of ways) {
    await t.rejects(read(texts, "10ms"), { code: "QR003" }, texts.join("; "));
  }
  t.equal(await read(["begin", "set quorate.read = eventual", count], "10ms"), 0, "eventual doesn't wait");
  const later = ["set quorate.read = current", "begin", "set local quorate.read = current", count];
  t.equal(await read(later, "10ms"), 0, "a level that the transaction began with is left to the gateway");
  for (const texts of [
    ["set quorate.read = current", "begin", "set local quorate.read = session", count],
    ["set quorate.read = eventual", "begin", "reset all", count],
    ["begin", "set local quorate.read = leader", count],
    ["set quorate.read = current", `begin; commit; ${count}`],
    ["set quorate.read = current", "begin", "commit", count],
    ["begin", "set local quorate.read = current", "commit and chain", count],
  ]) {
    t.equal(await read(texts, "10ms").catch(String), 0, `no wait: ${texts.join("; ")}`);
  }

  const back = [
    "set quorate.read = current",
    "begin",
    "savepoint a; set quorate.read = eventual; rollback to a",
    count,
  ];
  t.equal(await read(back, "10ms"), 0, "also when the transaction returns to it");
  await t.resolves(
    read([limit, "set statement_timeout = '10s'", "deallocate all", "close all", "discard all"], "5min"),
  );

  const retrying = await n3.connect("-cquorate.staleness_timeout=10");
  await t.rejects(retrying.query(`${limit}; begin; savepoint a; ${count}`), { code: "QR003" });
  await retrying.query("rollback to a; set quorate.staleness_timeout = '5min'; set statement_timeout = 500");
  await t.rejects(retrying.query(count), { code: "57014" }, "a retry waits again");

  let pending = ways.length;
  const reads = Promise.all(ways.map((texts) => read(texts, "5min").finally(() => pending--)));
  const waiting = "select count(*) from pg_stat_activity where state = 'active' and wait_event = 'Extension'";
  await poll(async () => Number(await n3.value(waiting)) === pending, {
    what: "the readers",
    timeoutMs: 60_000,
  });
  await n3.sql("select pg_wal_replay_resume()");
  t.same(
    await reads,
    ways.map(() => 1),
  );
});
