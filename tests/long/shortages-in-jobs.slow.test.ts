// needs: postgres
// timeout: 40 minutes
/** Disks, inodes and memory run out, and all machines lose their power, while a rolling restart waits for a controller. */
import { paths } from "@quorate/control/providers/local/files.ts";
import { formatPicture } from "@quorate/control/status/cluster-status.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import t, { type Test } from "tap";
import { createFiller, leaveFree, mb, type Sql, sqlAt, untilItSays, untilItWorks } from "../lib/filling.ts";
import { beginAt, endOfJob } from "../lib/jobs.ts";
import { LabWriter, limits } from "../lib/lab-writer.ts";
import {
  exhaustMemory,
  prepareMemoryLimit,
  removeBallast,
  useUpInodes,
  whyNoMemoryLimit,
} from "../lib/shortages.ts";

const skip = (await whyNoLab()) ?? whyNoMemoryLimit;

t.test("shortages during a job", { skip, timeout: 1_200_000 }, async (test) => {
  prepareMemoryLimit(test);
  const lab = await LabCluster.start(test, { asMachines: true, strain: true });
  const writer = await LabWriter.start(test, lab);
  const disks = lab.ids.map((id) => paths.node(lab.open.dir, id));
  const where = ["--dir", paths.node(lab.open.dir, "n1")];
  const sql: Sql = async (text) => sqlAt(lab.url(await lab.leader(limits.timeoutMs)))(text);

  /** `cure` does what `status` has said. Without it, writes must return by themselves. */
  const duringJob = async (test: Test, strike: () => Promise<void>, cure?: () => Promise<void>) => {
    await lab.waitUntilWhole(limits.timeoutMs);
    const postmasters = lab.ids.map((id) => lab.postmaster(id));
    test.match(await beginAt(test, 1, "kill", ["cluster", "restart", ...where]).ended, { code: "SIGKILL" });
    await strike();
    const job = await endOfJob(where);
    test.match(job, { state: "done" }, `a controller finishes the job: ${JSON.stringify(job)}`);
    await cure?.();
    await writer.writes(test, "afterwards");
    await lab.waitUntilWhole(limits.timeoutMs);
    test.notOk(
      lab.ids.some((id) => postmasters.includes(lab.postmaster(id))),
      "every node has restarted",
    );
    await writer.hasLostNothing(test);
  };

  await test.test("all disks fill", async (test) => {
    await sql(`${createFiller}; insert into filler select generate_series(1, 15000), repeat('x', 500)`);
    // Nodes give up WAL when they lack room, which lets writes in for a while.
    const fill = async (): Promise<void> => {
      const status = await untilItSays(/WRITES ARE REFUSED.*drop or truncate a table/s, async () => {
        await Promise.all(disks.map((disk) => leaveFree(disk, 90 * mb)));
        return formatPicture(await lab.picture());
      });
      test.comment(status);
    };
    await duringJob(test, fill, async () => {
      await fill();
      await untilItWorks(sql, "truncate filler");
    });
    await Promise.all(disks.map(removeBallast));
  });

  await test.test("the inodes of all disks run out", async (test) => {
    // The leader learns from the followers' next reports that their disks have room again.
    await untilItWorks(
      sql,
      "do $$ begin for n in 1..500 loop execute format('create table many%s (t text)', n); end loop; end $$",
    );
    const advice = /DISK FULL: n\d has only \d+ free inodes.* drop tables[\s\S]*WRITES ARE REFUSED/;
    const strike = async (): Promise<void> =>
      void (await Promise.all(disks.map((disk) => useUpInodes(disk))));
    await duringJob(test, strike, async () => {
      await writer.statusSays(test, advice);
      await untilItWorks(sql, `drop table ${Array.from({ length: 500 }, (_, at) => `many${at + 1}`).join()}`);
    });
    await Promise.all(disks.map(removeBallast));
  });

  await test.test("the leader's machine runs out of memory", (test) =>
    duringJob(test, async () => {
      const leader = await lab.leader(limits.timeoutMs);
      await exhaustMemory(test, lab.postgresPids(leader), sqlAt(lab.url(leader)));
    }),
  );

  await test.test("all machines lose their power at once", (test) =>
    duringJob(test, async () => {
      for (const powerOn of await Promise.all(lab.ids.map((id) => lab.powerOff(id)))) {
        await powerOn();
      }
    }),
  );
});

t.teardown(() => setTimeout(() => process.exit(), 500).unref());
