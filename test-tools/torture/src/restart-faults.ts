/** Faults that make several nodes start again, each from its latest checkpoint. */
import { setTimeout as delay } from "node:timers/promises";
import { poll } from "@quorate/common";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { type Fault, killNode, nothing, powerOff } from "./fault.ts";

async function rollingRestart(lab: LabCluster): Promise<void> {
  const { code, stdout, stderr } = await quorate(
    "cluster",
    "restart",
    "--accept-loss",
    "--dir",
    lab.open.dir,
  );
  if (code !== 0) {
    throw new Error(`quorate cluster restart has failed: ${stdout}${stderr}`);
  }
}

/** As an operator does who waits for nothing but `streaming`. */
async function restartByHand(lab: LabCluster, id: string): Promise<void> {
  const before = lab.postmaster(id);
  lab.signal([before], "SIGINT");
  const streams = async (): Promise<boolean> =>
    (await lab.picture()).nodes.some(
      (node) => node.id === id && node.pid !== before && (node.streaming || node.state === "leader"),
    );
  await poll(streams, { what: `${id} to stream again`, timeoutMs: 90_000, intervalMs: 200 });
}

export const restartFaults: readonly Fault[] = [
  {
    name: "power off every node",
    aimMs: null,
    survivable: false,
    weight: 1.5,
    strike: ({ lab }) => powerOff(lab, lab.ids),
  },
  {
    name: "power off every node, and the leader stays off",
    aimMs: null,
    survivable: true,
    weight: 0.5,
    strike: async ({ lab, leader, followers }) => {
      const [leaderOn, followersOn] = await Promise.all([powerOff(lab, [leader]), powerOff(lab, followers)]);
      await followersOn();
      return leaderOn;
    },
  },
  {
    name: "kill every node's Postgres",
    aimMs: 5_000,
    survivable: true,
    weight: 4,
    strike: async ({ lab }) => {
      lab.signal(
        lab.ids.map((id) => lab.postmaster(id)),
        "SIGKILL",
      );
      return nothing;
    },
  },
  {
    name: "rolling restart",
    aimMs: 1_000,
    survivable: true,
    weight: 0.3,
    strike: async ({ lab }) => {
      await rollingRestart(lab);
      return nothing;
    },
  },
  {
    name: "rolling restart, then kill the leader",
    aimMs: 1_000,
    survivable: true,
    weight: 0.3,
    strike: async ({ lab }) => {
      await rollingRestart(lab);
      killNode(lab, await lab.leader());
      return nothing;
    },
  },
  {
    name: "restart the followers in turn, then kill the leader",
    aimMs: 1_000,
    survivable: true,
    weight: 2,
    strike: async ({ lab, leader, followers, random }) => {
      for (const id of followers) {
        await restartByHand(lab, id);
      }
      await delay(random.whole(0, 300));
      lab.signal(lab.postgresPids(leader), "SIGKILL");
      return nothing;
    },
  },
];
