// needs: postgres
/** The leader's machine runs out of memory, and the kernel kills a process. Writes return, and status names the cause. */
import { paths } from "@quorate/control/providers/local/files.ts";
import { livePid } from "@quorate/control/providers/local/processes.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { processesIn } from "@quorate/sidecar/postgres-process.ts";
import t from "tap";
import { patience, sqlAt, untilItWorks } from "../lib/filling.ts";
import { exhaustMemory, prepareMemoryLimit, whyNoMemoryLimit as skip } from "../lib/shortages.ts";

await t.test("the OOM killer on the leader's machine", { skip, timeout: 600_000 }, async (t) => {
  prepareMemoryLimit(t);
  const cluster = await TestCluster.start(t);
  const leader = await cluster.leader();
  const sql = sqlAt(cluster.gatewayUrls[cluster.ids.indexOf(leader)] ?? "");
  await untilItWorks(sql, "create table kept as select 1 as n");
  const programs = (): number[] => [
    cluster.sidecarPid(leader),
    livePid(paths.poolerPid(cluster.dir, leader)) ?? 0,
  ];
  const before = programs();
  const pids = [...before, ...processesIn(`${paths.node(cluster.dir, leader)}/data`)];
  await exhaustMemory(t, pids, sqlAt(cluster.url(leader)));
  await untilItWorks(sql, "insert into kept values (2)");
  await cluster.waitUntilWhole(patience.timeoutMs);
  t.match(
    (await cluster.pictureOf(leader)).lastExit,
    /was terminated by signal 9, as by the kernel's OOM killer/,
  );
  t.same(programs(), before, "its sidecar and its gateway have survived");
  t.same(await sql("select distinct n from kept order by n"), [{ n: 1 }, { n: 2 }]);
});
