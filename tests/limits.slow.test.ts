// needs: postgres
/** Followers take the limits of their leader by themselves, and "cluster set" lowers them. Text works outside ASCII. */
import { readFileSync } from "node:fs";
import { poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";

const cluster = await TestCluster.start(t, {
  asMachines: false,
  settings: { max_connections: "80", allow_alter_system: "on" },
});

const ask = (id: string, sql: string, database = "postgres"): Promise<string> =>
  withClient({ ...cluster.superuser(id), database }, async (client) => {
    const results = [await client.query({ text: sql, rowMode: "array" })].flat();
    return String(results.at(-1)?.rows);
  });

const limitsSql = "select current_setting('max_connections'), current_setting('max_locks_per_transaction')";
let rows = 0;

/** With a row that is committed now, so replay works. */
async function allHave(limits: string, ids: readonly string[] = cluster.ids): Promise<void> {
  const row = ++rows;
  const until = (what: string, probe: () => Promise<boolean>) =>
    poll(() => probe().catch(() => false), { what, timeoutMs: 120_000, intervalMs: 300 });
  await until(
    "a commit",
    async () => (await ask(await cluster.leader(), `insert into marks values (${row}) returning 1`)) === "1",
  );
  for (const id of ids) {
    await until(
      `${id} to have ${limits}`,
      async () => (await ask(id, `${limitsSql} from marks where n = ${row} limit 1`)) === limits,
    );
  }
  t.pass(`${ids} have ${limits}`);
}

await ask(await cluster.leader(), "create table marks (n int)");

t.test("a new cluster has a limit that is lower than that of initdb", () => allHave("80,64"));

t.test("a value of ALTER SYSTEM on the leader is adopted, by one follower at a time", async (test) => {
  const leader = await cluster.leader();
  const [high = "", low = ""] = cluster.ids.filter((id) => id !== leader);
  await ask(high, "alter system set max_connections = 200");
  await ask(low, "alter system set max_connections = 100");
  await done(test, cluster, "node", "restart", high);
  await cluster.waitUntilWhole();
  await done(test, cluster, "switchover", "--to", high);
  await allHave("200,64");
  const [first, second] = [leader, low]
    .map((id) => {
      const log = readFileSync(paths.postgresLog(cluster.dir, id), "utf8");
      const last = (text: string): string =>
        log
          .split("\n")
          .findLast((line) => line.includes(text))
          ?.slice(0, 23) ?? "";
      return { stopped: last("received fast shutdown request"), back: last("started streaming WAL") };
    })
    .sort((a, b) => (a.stopped < b.stopped ? -1 : 1));
  test.ok(String(first?.back) < String(second?.stopped), JSON.stringify([first, second]));
  const sources = await done(test, cluster, "cluster", "settings");
  test.match(sources, new RegExp(`max_connections +200 +${high} +ALTER SYSTEM`));
  test.match(sources, /max_connections +200 +n\d,n\d +a leader's log/);
  test.match(sources, /shared_buffers +64MB +n1,n2,n3 +machine: 256 MB of memory/);
  for (const id of [high, low]) {
    await ask(id, "alter system reset max_connections");
  }
});

t.test("one limit is lowered and another raised, also for a node that is away", async (test) => {
  const leader = await cluster.leader();
  const away = cluster.ids.findLast((id) => id !== leader) ?? "";
  await done(test, cluster, "node", "stop", away);
  const set = await quorate(
    "cluster",
    "set",
    "max_connections=40",
    "max_locks_per_transaction=128",
    "--dir",
    cluster.dir,
  );
  test.match(set.stderr, new RegExp(`the settings are stored, but ${away} can't confirm them`), set.stdout);
  await done(test, cluster, "node", "start", away);
  await allHave("40,128");
});

t.test("a candidate has higher limits in the tail of its log", async (test) => {
  const leader = await cluster.leader();
  const [high = "", other = ""] = cluster.ids.filter((id) => id !== leader);
  const delay = async (value: string): Promise<void> => {
    for (const id of [leader, other]) {
      const set = async (): Promise<boolean> => {
        await ask(id, `alter system set recovery_min_apply_delay = '${value}'`);
        await ask(id, "select pg_reload_conf()");
        return (await ask(id, "show recovery_min_apply_delay")) === value;
      };
      await poll(() => set().catch(() => false), {
        what: `the delay of ${id}`,
        timeoutMs: 120_000,
        intervalMs: 200,
      });
    }
  };
  await ask(high, "alter system set max_connections = 60");
  await done(test, cluster, "node", "restart", high);
  await cluster.waitUntilWhole();
  // Replay waits before the new leader's record. It goes on when the node is elected.
  await delay("1h");
  await ask(leader, "insert into marks values (0)");
  await done(test, cluster, "switchover", "--to", high);
  await ask(high, "insert into marks values (0)");
  test.equal(await ask(other, limitsSql), "40,128");
  await done(test, cluster, "node", "stop", high);
  await poll(async () => ![high, null].includes((await cluster.picture()).leader), {
    what: "a leader",
    timeoutMs: 120_000,
    intervalMs: 300,
  });
  await delay("0");
  await done(test, cluster, "node", "start", high);
  await allHave("60,128");
});

t.test("text outside ASCII", async (test) => {
  const leader = await cluster.leader();
  const lettersSql = `create extension if not exists pg_trgm;
    select similarity('Москва', 'Москва'), to_tsvector('simple', 'she said “hello”—then left') @@ 'hello'`;
  test.equal(await ask(leader, lettersSql, "app"), "1,true");
  await ask(leader, "create database old template template0 lc_ctype 'C'");
  test.equal(await ask(leader, lettersSql, "old"), "0,false", "as release 0.1 has made it");
  await ask(
    leader,
    "create table towns as select 'Москва' as name; create index on towns using gin (name gin_trgm_ops)",
    "old",
  );
  test.match(await done(test, cluster, "status"), /In the database old, .* quorate database fix-ctype old\n/);
  await done(test, cluster, "database", "fix-ctype", "old");
  test.equal(
    await ask(leader, "set enable_seqscan = off; select name from towns where name % 'москва'", "old"),
    "Москва",
  );
  await done(test, cluster, "database", "create", "sorted", "--locale", "icu:de-DE");
  test.equal(await ask(leader, "select 'äpfel' < 'Zebra'", "sorted"), "true");
  const missing = await quorate("database", "create", "x", "--locale", "tlh_QO.UTF-8", "--dir", cluster.dir);
  test.match(missing.stderr, /the machine of n1 lacks the locale tlh_QO.UTF-8/);
});
