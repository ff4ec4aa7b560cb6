// needs: postgres
// timeout: 40 minutes
/** The leader's disk hangs, or its packets are lost in one direction, while a job waits for a controller. */
import { paths } from "@quorate/control/providers/local/files.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import t from "tap";
import type { Heal } from "../../test-tools/torture/src/fault.ts";
import { hangDiskAndSidecar } from "../../test-tools/torture/src/storage-faults.ts";
import { beginAt, endOfJob } from "../lib/jobs.ts";
import { LabWriter, limits } from "../lib/lab-writer.ts";

const why = await whyNoLab();

const faults: Readonly<Record<string, (lab: LabCluster, leader: string) => Promise<Heal>>> = {
  "the leader's disk hangs, and its sidecar with it": hangDiskAndSidecar,
  "nothing from the other nodes reaches the leader": (lab, leader) =>
    lab.net.block(...lab.ids.filter((id) => id !== leader).map((from) => ({ from, to: leader }))),
};

t.test("faults during a job", why === undefined ? { timeout: 900_000 } : { skip: why }, async (test) => {
  const lab = await LabCluster.start(test, { asMachines: true, strain: true });
  const writer = await LabWriter.start(test, lab);
  for (const [name, strike] of Object.entries(faults)) {
    await test.test(name, async (test) => {
      const leader = (await lab.waitUntilWhole(limits.timeoutMs)).leader ?? "";
      const where = ["--dir", paths.node(lab.open.dir, lab.ids.find((id) => id !== leader) ?? "")];
      test.match(await beginAt(test, 1, "kill", ["cluster", "restart", ...where]).ended, { code: "SIGKILL" });
      const heal = await strike(lab, leader);
      try {
        await writer.writes(test, "while the fault lasts");
        test.not(await lab.leader(limits.timeoutMs), leader);
      } finally {
        await heal();
      }
      test.match(await endOfJob(where), { state: "done" }, "a controller finishes the job");
      await lab.waitUntilWhole(limits.timeoutMs);
      await writer.hasLostNothing(test);
    });
  }
});

t.teardown(() => setTimeout(() => process.exit(), 500).unref());
