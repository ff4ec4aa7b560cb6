// needs: postgres
// timeout: 30 minutes
/** A standby region whose disk hangs, or whose link works in one direction only. */
import { paths } from "@quorate/control/providers/local/files.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import t from "tap";
import { LabWriter, limits } from "../lib/lab-writer.ts";

const why = await whyNoLab();

t.test(
  "faults of a standby region",
  why === undefined ? { timeout: 900_000 } : { skip: why },
  async (test) => {
    const lab = await LabCluster.start(test, {
      asMachines: true,
      strain: true,
      nodes: 2,
      regions: ["eu", "us"],
    });
    const run = async (line: string): Promise<void> => {
      const { code, stdout, stderr } = await quorate(
        ...line.split(" "),
        "--dir",
        paths.node(lab.open.dir, "n1"),
      );
      if (code !== 0) {
        throw new Error(`quorate ${line}\n${stdout}${stderr}`);
      }
      test.comment(`quorate ${line}\n${stdout}`);
    };
    await run("policy set standby-region:primary=eu");
    const writer = await LabWriter.start(test, lab);

    for (const block of [
      { from: "n1", to: "n2" },
      { from: "n2", to: "n1" },
    ]) {
      const heal = await lab.net.block(block);
      await writer.statusSays(test, /NO STANDBY: no majority of region us streams/);
      await writer.writes(test, `while nothing from ${block.from} reaches ${block.to}`);
      await heal();
      await writer.statusSays(test, /1 of 1 nodes stream/);
    }

    await run("policy set standby-region:primary=eu,sync");
    const thaw = await lab.freezeDisk("n2");
    await writer.statusSays(test, /DISK HANGS: a write on n2|n2: its sidecar doesn't answer/).finally(thaw);
    await writer.writes(test, "when the standby's disk answers again");

    await lab.waitUntilWhole(limits.timeoutMs);
    const heal = await lab.net.block({ from: "n2", to: "n1" });
    await writer.statusSays(
      test,
      /NO WRITE IS POSSIBLE.*Missing: n2[\s\S]*in both directions[\s\S]*quorate region promote eu/,
    );
    await run("node stop n2 --force");
    await run("region promote eu --accept-loss");
    await writer.writes(test, "after the command that status names");
    await heal();
    await writer.hasLostNothing(test);
  },
);

t.teardown(() => setTimeout(() => process.exit(), 500).unref());
