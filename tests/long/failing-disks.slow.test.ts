// needs: postgres, other-majors
// timeout: 25 minutes
/** The cluster cures a leader's slow disk and a follower's damaged WAL without a person, and names a disk that hangs. */
import { setTimeout as delay } from "node:timers/promises";
import { poll } from "@quorate/common";
import { defaultDetectorOptions } from "@quorate/consensus";
import { takePatientPicture } from "@quorate/control/deployment/observe.ts";
import { formatPicture } from "@quorate/control/status/cluster-status.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import t from "tap";
import type { Heal } from "../../test-tools/torture/src/fault.ts";
import { hangDiskAndSidecar, spoilWal } from "../../test-tools/torture/src/storage-faults.ts";
import { LabWriter, limits } from "../lib/lab-writer.ts";

const why = await whyNoLab();
/** A busy host makes a stall longer, and from two seconds on the disk would count as hanging instead of slow. */
const stallMs = 800;

t.test("failing disks", why === undefined ? { timeout: 900_000 } : { skip: why }, async (test) => {
  const lab = await LabCluster.start(test, { asMachines: true, strain: true });
  const writer = await LabWriter.start(test, lab);

  await test.test("a follower loses WAL, and the other one its power", async (test) => {
    const leader = await lab.leader();
    const [damaged = "", other = ""] = lab.ids.filter((id) => id !== leader);
    await poll(async () => (await lab.picture()).nodes.every(({ checks }) => checks?.[0]?.state === "ok"), {
      what: "all nodes to have settled",
      ...limits,
    });
    // An orchestrator trusts only a follower that it has seen counted for this long (set-back-row.ts).
    await delay(2 * defaultDetectorOptions.attemptMs + 4 * defaultDetectorOptions.mostStrainMs);
    await spoilWal(lab, leader, damaged);
    const powerOn = await lab.powerOff(other);
    lab.signal(lab.postgresPids(damaged), "SIGKILL");
    await writer.writes(test, "with the damaged follower");
    test.match(lab.sidecarLog(leader) + lab.sidecarLog(damaged), /leader_ignores_member/);
    await powerOn();
    await lab.waitUntilWhole(limits.timeoutMs);
    await writer.hasLostNothing(test);
  });

  await test.test("a follower's disk hangs", async (test) => {
    const leader = await lab.leader();
    const follower = lab.ids.find((id) => id !== leader) ?? "";
    const saysWhile = async (heal: Heal, pattern: RegExp): Promise<void> => {
      let status = "";
      const says = async (): Promise<boolean> => {
        status = formatPicture(await takePatientPicture(lab.open));
        return pattern.test(status);
      };
      try {
        await poll(says, { what: String(pattern), ...limits, seen: () => status });
        test.comment(status);
        await writer.writes(test, `while status says ${pattern}`);
      } finally {
        await heal();
      }
      await lab.waitUntilWhole(limits.timeoutMs);
    };
    // The sidecar may happen to wait for that disk, too.
    const either = new RegExp(`(DISK HANGS: a write|SIDECAR HANGS) on ${follower}`);
    await saysWhile(await lab.freezeDisk(follower), either);
    await saysWhile(await hangDiskAndSidecar(lab, follower), new RegExp(`SIDECAR HANGS on ${follower}`));
  });

  await test.test("every write on the leader takes long", async (test) => {
    const leader = await lab.leader();
    let isSlow = true;
    const stalls = (async () => {
      while (isSlow) {
        const thaw = await lab.freezeDisk(leader);
        await delay(stallMs);
        await thaw();
        await delay(20);
      }
    })();
    try {
      await writer.statusSays(
        test,
        new RegExp(`SLOW DISK: .* on the leader ${leader}.*\n.*quorate switchover`),
      );
      await poll(async () => ((await lab.picture()).leader ?? leader) !== leader, {
        what: "another leader",
        ...limits,
      });
      await writer.writes(test, "on the next leader");
    } finally {
      isSlow = false;
      await stalls;
    }
    test.match(lab.ids.map((id) => lab.sidecarLog(id)).join(), /"row":"leader_disk_slow"/);
    await lab.waitUntilWhole(limits.timeoutMs);
    await writer.hasLostNothing(test);
  });
});

t.teardown(() => setTimeout(() => process.exit(), 500).unref());
