// needs: postgres, other-majors
// timeout: 120 minutes
/** What `status` and `down` say about local shards that were never fully started, or are suspended. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorateBin } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import type { AuditEvent } from "@quorate/proto/coordination/events.ts";
import t from "tap";

const limits = { timeoutMs: 180_000, intervalMs: 5_000 };
const cluster = await ShardedCluster.prepare(t, { backup: true });
const warning = /no restore point of all shards has the last commits/;

function untilLeaderChange(wanted: AuditEvent["occasion"]): Promise<unknown> {
  const isRecorded = async (): Promise<boolean> => {
    const events: AuditEvent[] = JSON.parse(await cluster.run("events", "--shard", "s1", "--json"));
    return events.some(({ occasion }) => occasion === wanted);
  };
  return poll(isRecorded, { what: `the event of the ${wanted}`, ...limits });
}

/** Like a statistics update of autovacuum, this commits after the last restore point, and is no client's work. */
async function suspendWithLateCommit(name: string): Promise<void> {
  const shard = cluster.shard(name);
  const login = { ...shard.superuser(await shard.leader(), "postgres"), application_name: "quorate test" };
  await withClient(login, async (client) => {
    await client.query("begin; select pg_current_xact_id()");
    const commit = client.query(`do $$ begin
      while not (select quiesced from quorate.status()) loop perform pg_sleep(0.02); end loop;
    end $$; commit`);
    await Promise.all([commit, cluster.run("cluster", "suspend")]);
  });
}

await t.test("status suggests repeating an interrupted start", async (t) => {
  const size = ["--shards", "2", "--nodes", "1", "--base-port", String(cluster.basePort)];
  // The launcher may run the command as its child, so the whole process group is killed.
  const up = spawn(process.execPath, [quorateBin, "up", ...size, "--detach", "--dir", cluster.dir], {
    detached: true,
  });
  const closed = once(up, "close");
  await new Promise((resolve, reject) => {
    up.once("exit", () => reject(new Error("the start has ended by itself")));
    for (const input of [up.stdout, up.stderr]) {
      createInterface({ input }).on("line", (line) => line.includes("first data directory") && resolve(line));
    }
  });
  process.kill(-(up.pid as number), "SIGKILL");
  await closed;
  t.match((await cluster.try("status")).stdout, /NO LEADER.*"quorate up"/s);
  await cluster.up();
  t.notMatch(await cluster.run("status"), "quorate up");
});

await t.test("down doesn't warn if the suspension has made a restore point", async (t) => {
  await cluster.sql("create table t (k int); select quorate.shard_table('t', 'k')");
  const hasPoint = async () => JSON.parse(await cluster.run("status", "--json")).restorePoint?.newest;
  await poll(hasPoint, { what: "the first backups", ...limits });
  await cluster.run("down");
  await cluster.up();
  await t.resolves(untilLeaderChange("start"));
  await cluster.sql("insert into t values (1), (4)");
  await suspendWithLateCommit("s2");
  const { code, stderr } = await cluster.try("down");
  t.equal(code, 0);
  t.notMatch(stderr, warning);
});

await t.test("control: it warns after a forced suspension", async (t) => {
  await cluster.up();
  await cluster.run("cluster", "resume");
  await t.resolves(untilLeaderChange("wake"));
  await cluster.run("cluster", "suspend", "--force");
  t.match(await cluster.try("down"), { code: 0, stderr: warning });
});
