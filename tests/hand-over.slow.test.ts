// needs: postgres
/** Leader changes beside a long statement, after much WAL, and with a follower that is behind in replay. */

import { poll } from "@quorate/common";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";

const cluster = await TestCluster.start(t, {
  asMachines: false,
  nodes: 3,
  settings: { allow_alter_system: "on" },
});
await cluster.waitUntilWhole();

const run = (...words: string[]) => quorate(...words, "--dir", cluster.dir);
const patiently = { timeoutMs: 120_000 };
const fortyMegabytes =
  "select count(pg_logical_emit_message(true, 'filler', repeat('x', 100000))) from generate_series(1, 420)";

async function connect(id: string, more: pg.ClientConfig = {}): Promise<pg.Client> {
  const client = new pg.Client({ ...cluster.superuser(id), ...more });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

async function value(id: string, sql: string): Promise<unknown> {
  const client = await connect(id);
  const { rows } = await client.query({ text: sql, rowMode: "array" }).finally(() => client.end());
  return rows[0]?.[0];
}

t.test("beside a long transaction nobody is held, and the session is named", async (t) => {
  const leader = await cluster.leader();
  const report = await connect(leader, { application_name: "nightly report" });
  await report.query("begin");
  const { pid } = (await report.query("select pg_backend_pid() as pid, pg_sleep(1.5)")).rows[0];
  const named = new RegExp(`pid ${pid} \\(user postgres, .*application nightly report, idle in transaction`);
  t.match((await run("switchover", "--dry-run")).stdout, named);
  t.match(await run("switchover", "--wait", "1"), { code: 1, stdout: named, stderr: named });
  t.match(await run("cluster", "restart", leader, "--wait", "1"), { code: 1, stderr: named });
  t.notMatch((await run("logs", leader, "--lines", "1000")).stdout, "admits no new transactions");

  await value(leader, fortyMegabytes);
  const end = await value(leader, "select pg_current_wal_lsn()");
  const switched = run("switchover");
  await report.query("select pg_sleep(2); commit").finally(() => report.end());
  t.match(await switched, { code: 0, stdout: /makes a checkpoint/ });
  await cluster.waitUntilWhole();
  const log = (await run("logs", leader, "--lines", "1000")).stdout;
  t.match(log, "admits no new transactions", "the control");
  const redo = [...log.matchAll(/redo starts at (\S+)/g)].at(-1)?.[1];
  t.equal(
    await value(leader, `select '${redo}'::pg_lsn >= '${end}'`),
    true,
    "the old leader replays none of it",
  );
});

t.test("a follower that is behind in replay isn't chosen, and leads if it must", async (t) => {
  const leader = await cluster.leader();
  // The first by name, which would win a tie.
  const [slow = "", quick = ""] = cluster.ids.filter((id) => id !== leader);
  await value(slow, "alter system set recovery_min_apply_delay = '1h'");
  await value(slow, "select pg_reload_conf()");
  await poll(async () => (await value(slow, "show recovery_min_apply_delay")) === "1h", {
    what: "the delay",
    ...patiently,
  });
  await value(leader, "create table kept as select 1");
  await value(leader, fortyMegabytes);
  await poll(async () => (await run("switchover", "--dry-run")).stdout.includes(`${quick} begins`), {
    what: "the dry run to name the current follower",
    ...patiently,
  });
  t.match(await run("switchover", "--to", slow, "--wait", "1"), { code: 1, stderr: /--force/ });
  cluster.killPostgres(leader);
  if (!t.equal(await cluster.waitForLeader((id) => id !== leader), quick)) {
    t.comment(await cluster.story(150));
  }
  await cluster.waitUntilWhole();
  t.match(await run("switchover", "--to", slow, "--force"), { code: 0 });
  t.equal(await value(slow, "select count(*)::int from kept"), 1);
});
