// needs: postgres
// timeout: 60 minutes
/** A node that sees the cgroup files of a Kubernetes container with 1 GB. They are plain files, in a mount namespace. */
import { run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";

const asContainer = `mount -t tmpfs none /sys/fs/cgroup &&
  echo ${2 ** 30} > /sys/fs/cgroup/memory.max && echo 1 > /sys/fs/cgroup/memory.oom.group && exec "$@"`;
const greedy = "select length(repeat('x', 500000000 + (random() * 0)::int))";

test("a greedy query fails alone", { skip: process.getuid?.() !== 0 && "it needs root" }, async (t) => {
  const cluster = await TestCluster.prepare(t, { asMachines: false, nodes: 1, zones: "a", backup: true });
  const up = [process.execPath, quorateBin, ...cluster.upArguments()];
  await run("unshare", ["--mount", "sh", "-c", asContainer, "sh", ...up], { timeoutMs: 240_000 });
  const pid = cluster.postmasterPid("n1");
  await withClient(cluster.url("n1"), async (client) => {
    await t.rejects(client.query(greedy), { code: "53200" });
    const { rows } = await client.query(greedy.replace("500", "100"));
    t.same(rows, [{ length: 100_000_000 }], "the session goes on, and may use less");
  });
  // pgBackRest archives as a child of Postgres, under the same limit.
  await done(t, cluster, "backup", "now");
  t.equal(cluster.postmasterPid("n1"), pid);
});
