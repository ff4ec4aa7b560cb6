// needs: postgres
/** No planned change empties an unlogged table unless the user has accepted that. */
import { poll } from "@quorate/common";
import { withSteps } from "@quorate/control/jobs/steps.ts";
import { confirmOnShards } from "@quorate/control/leader/consent.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";

t.test("a planned leader change needs consent while an unlogged table has rows", async (t) => {
  const cluster = await TestCluster.start(t, { asMachines: false, nodes: 3, gateway: true });
  const leader = await cluster.leader();
  const [follower = ""] = cluster.ids.filter((id) => id !== leader);
  const sql = async (text: string) =>
    withClient(cluster.url(await cluster.leader()), async (client) => (await client.query(text)).rows);
  const run = (...args: string[]) => quorate(...args, "--dir", cluster.dir);
  await sql("create unlogged table cache as select 1 as n; create unlogged table unused (n int)");

  for (const command of [
    "switchover",
    "cluster restart",
    "cluster set shared_buffers=80MB",
    `node restart ${leader}`,
    `node stop ${leader}`,
    `node remove ${leader}`,
  ]) {
    const stderr = /: the unlogged table public.cache in database app would be emptied\. .*--accept-loss/;
    t.match(await run(...command.split(" ")), { code: 1, stderr }, command);
  }
  const stderr = /unlogged table public.cache.*"quorate cluster set max_prepared_transactions=/s;
  t.match(
    await run("shard", "add", "--accept-limits"),
    { code: 1, stderr },
    "the restart for the first shard",
  );
  t.notMatch(await done(t, cluster, "cluster", "settings"), /shared_buffers = 80MB/, "nothing was stored");
  const memory: Record<string, unknown> = {};
  const resumed = {
    isResumed: true,
    check: () => undefined,
    recall: (key: string) => memory[key],
    commit: async (_: unknown, more: object) => void Object.assign(memory, more),
  };
  const resume = (isAffected: boolean) =>
    withSteps(resumed, () => confirmOnShards([cluster.open], {}, () => isAffected));
  await t.rejects(
    resume(true),
    { code: "loss_not_accepted" },
    "a job whose first runner died before it asked",
  );
  await resume(false);
  await t.resolves(resume(true), "a job that has got past the question isn't left half done");
  await done(t, cluster, "cluster", "set", "work_mem=5MB");
  await done(t, cluster, "cluster", "restart", follower);

  await done(t, cluster, "leader", "prefer", "--priority", `${follower}=10`, "--return-after", "1s");
  await poll(async () => /returns to .* later: the unlogged table/.test((await run("status")).stdout), {
    what: "the return to the preferred node to wait",
    timeoutMs: 60_000,
  });
  await done(t, cluster, "leader", "prefer", "--reset");
  t.same(await sql("select n from cache"), [{ n: 1 }], "the row has outlived all that");

  await done(t, cluster, "switchover", "--accept-loss");
  t.same(await sql("select n from cache"), [], "with consent the table is emptied");
  await done(t, cluster, "switchover");

  await sql("insert into cache values (2)");
  await done(t, cluster, "failover");
});
