/** What can go wrong, one entry each: how it is brought about, and what is expected while it lasts. */

import { setTimeout as delay } from "node:timers/promises";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { bringBackOld, hideData, lockState, setBack } from "@quorate/lab/clusters/disks.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import pg from "pg";
import { clockFaults } from "./clock-faults.ts";
import {
  both,
  type Fault,
  first,
  freezePids,
  type Heal,
  healAll,
  killNode,
  minority,
  nothing,
  powerOff,
  restartOrchestrators,
  untilSessions,
} from "./fault.ts";
import { restartFaults } from "./restart-faults.ts";
import { storageFaults } from "./storage-faults.ts";

const kills: readonly Fault[] = [
  {
    name: "kill the leader's Postgres",
    aimMs: 300,
    survivable: true,
    weight: 10,
    strike: async ({ lab, leader }) => {
      lab.signal([lab.postmaster(leader)], "SIGKILL");
      return nothing;
    },
  },
  {
    name: "kill the leader's sidecar and Postgres",
    aimMs: 1_000,
    survivable: true,
    weight: 1,
    strike: async ({ lab, leader }) => {
      killNode(lab, leader);
      return nothing;
    },
  },
  {
    name: "kill the leader's sidecar",
    aimMs: 100,
    survivable: true,
    weight: 1,
    strike: async ({ lab, leader }) => {
      lab.signal([lab.pid(leader)], "SIGKILL");
      return nothing;
    },
  },
  {
    name: "kill a follower's sidecar and Postgres",
    aimMs: 300,
    survivable: true,
    weight: 0.5,
    strike: async ({ lab, followers }) => {
      killNode(lab, first(followers));
      return nothing;
    },
  },
  {
    name: "kill a follower's Postgres",
    aimMs: 300,
    survivable: true,
    weight: 6,
    strike: async ({ lab, followers }) => {
      lab.signal([lab.postmaster(first(followers))], "SIGKILL");
      return nothing;
    },
  },
  {
    name: "power off the leader",
    aimMs: 2_000,
    survivable: true,
    weight: 1.5,
    strike: ({ lab, leader }) => powerOff(lab, [leader]),
  },
  {
    name: "power off a follower",
    aimMs: 300,
    survivable: true,
    weight: 1,
    strike: ({ lab, followers }) => powerOff(lab, [first(followers)]),
  },
  {
    name: "power off the leader's zone",
    aimMs: 2_000,
    survivable: true,
    weight: 0.3,
    strike: async ({ lab, leader }) => {
      const zone = lab.inZone(lab.zone(leader));
      const orchestrators = zone.filter((id) => lab.orchestrators.includes(id));
      for (const id of orchestrators) {
        await lab.halt(id);
      }
      const heal = await powerOff(
        lab,
        zone.filter((id) => lab.ids.includes(id)),
      );
      return healAll(heal, () => restartOrchestrators(lab, orchestrators));
    },
  },
];

const freezes: readonly Fault[] = [
  {
    name: "freeze the leader's Postgres",
    aimMs: 1_000,
    survivable: true,
    weight: 4,
    strike: async ({ lab, leader }) => freezePids(lab, () => lab.postgresPids(leader)),
  },
  {
    name: "freeze the leader's sidecar",
    aimMs: 100,
    survivable: true,
    weight: 3,
    strike: async ({ lab, leader }) => freezePids(lab, () => [lab.pid(leader)]),
  },
  {
    name: "freeze the leader's machine",
    aimMs: 1_000,
    survivable: true,
    weight: 2,
    strike: async ({ lab, leader }) => freezePids(lab, () => lab.net.pids(leader)),
  },
  {
    name: "freeze a follower's Postgres",
    aimMs: 300,
    survivable: true,
    weight: 4,
    strike: async ({ lab, followers }) => freezePids(lab, () => lab.postgresPids(first(followers))),
  },
];

const cuts: readonly Fault[] = [
  {
    name: "cut the leader off from everybody",
    aimMs: 1_000,
    survivable: true,
    weight: 2,
    strike: ({ lab, leader }) => lab.net.block({ from: leader, to: "*" }, { from: "*", to: leader }),
  },
  {
    name: "cut the leader off from the other nodes",
    aimMs: 2_000,
    survivable: true,
    weight: 2,
    strike: ({ lab, leader, followers }) => lab.net.block(...followers.flatMap((id) => both(leader, id))),
  },
  {
    name: "cut only replication from the leader",
    aimMs: 1_000,
    survivable: true,
    weight: 2,
    strike: ({ lab, leader, followers }) =>
      lab.net.block(...followers.flatMap((id) => both(leader, id, lab.postgresPort(leader)))),
  },
  {
    name: "one way: nothing from the leader reaches the nodes",
    aimMs: 2_000,
    survivable: true,
    weight: 1,
    strike: ({ lab, leader, followers }) =>
      lab.net.block(...followers.map((id) => ({ from: leader, to: id }))),
  },
  {
    name: "one way: nothing from the nodes reaches the leader",
    aimMs: 2_000,
    survivable: true,
    weight: 1,
    strike: ({ lab, leader, followers }) =>
      lab.net.block(...followers.map((id) => ({ from: id, to: leader }))),
  },
  {
    name: "one way: nothing from the leader reaches anybody",
    aimMs: 2_000,
    survivable: true,
    weight: 1,
    strike: ({ lab, leader }) => lab.net.block({ from: leader, to: "*" }),
  },
  {
    name: "cut one follower off from the leader",
    aimMs: 300,
    survivable: true,
    weight: 4,
    strike: ({ lab, leader, followers }) => lab.net.block(...both(leader, first(followers))),
  },
  {
    name: "cut a minority off from everybody",
    aimMs: 300,
    survivable: true,
    weight: 3,
    strike: (situation) =>
      situation.lab.net.block(
        ...minority(situation).flatMap((id) => [
          { from: id, to: "*" },
          { from: "*", to: id },
        ]),
      ),
  },
  {
    name: "cut each orchestrator off from some nodes",
    aimMs: 100,
    survivable: true,
    weight: 1,
    strike: ({ lab, random }) =>
      lab.net.block(...lab.orchestrators.flatMap((id) => both(id, random.pick(lab.ids)))),
  },
  {
    name: "cut the orchestrators off from the leader",
    aimMs: 100,
    survivable: true,
    weight: 1,
    strike: ({ lab, leader }) => lab.net.block(...lab.orchestrators.flatMap((id) => both(id, leader))),
  },
  {
    name: "flapping link of the leader",
    aimMs: null,
    survivable: true,
    weight: 0.5,
    strike: async ({ lab, leader, random }) => {
      for (let i = 0; i < 6; i++) {
        const heal = await lab.net.block({ from: leader, to: "*" }, { from: "*", to: leader });
        await delay(random.whole(100, 900));
        await heal();
        await delay(random.whole(100, 600));
      }
      return nothing;
    },
  },
];

const disks: readonly Fault[] = [
  {
    name: "the leader's disk hangs",
    aimMs: 5_000,
    survivable: true,
    weight: 0.5,
    strike: ({ lab, leader }) => lab.freezeDisk(leader),
  },
  {
    name: "the leader's disk is slow",
    aimMs: null,
    survivable: true,
    weight: 2,
    strike: async ({ lab, leader, random }) => {
      for (let i = 0; i < 5; i++) {
        const thaw = await lab.freezeDisk(leader);
        await delay(random.whole(100, 400));
        await thaw();
        await delay(random.whole(20, 200));
      }
      return nothing;
    },
  },
  {
    name: "the leader's disk is full",
    aimMs: null,
    survivable: true,
    weight: 1,
    fillsDisk: true,
    strike: ({ lab, leader }) => lab.fillDisk(leader),
  },
];

/** Of a Postgres that was killed: nothing heals it but the cluster itself. */
async function spoil(lab: LabCluster, id: string, how: (id: string) => void): Promise<Heal> {
  lab.signal(lab.postgresPids(id), "SIGKILL");
  how(id);
  return nothing;
}

const losses: readonly Fault[] = [
  {
    name: "a follower loses its data",
    aimMs: 300,
    survivable: true,
    weight: 0.1,
    strike: ({ lab, followers }) => spoil(lab, first(followers), (id) => lab.loseData(id)),
  },
  {
    name: "a follower's data is damaged",
    aimMs: 300,
    survivable: true,
    weight: 0.1,
    strike: ({ lab, followers }) => spoil(lab, first(followers), (id) => lab.damageData(id)),
  },
  {
    name: "the leader loses its data",
    aimMs: 1_000,
    survivable: true,
    weight: 0.1,
    strike: ({ lab, leader }) => spoil(lab, leader, (id) => lab.loseData(id)),
  },
];

/** Nodes whose disks are not what the others, or they themselves, take them for. */
const returns: readonly Fault[] = [
  {
    name: "a follower's disk is set back to a copy",
    aimMs: 300,
    survivable: true,
    weight: 0.2,
    strike: ({ lab, followers, random }) =>
      setBack(lab, first(followers), () => delay(random.whole(500, 3_000))),
  },
  {
    name: "a replaced follower's old machine comes back",
    aimMs: 300,
    survivable: true,
    weight: 0.1,
    strike: ({ lab, followers }) => bringBackOld(lab, first(followers)),
  },
  {
    name: "the data volumes of all followers are away for some seconds",
    aimMs: null,
    survivable: false,
    weight: 0.2,
    strike: async ({ lab, followers, random }) => {
      const heals = followers.map((id) => hideData(lab, id));
      await delay(random.whole(0, 12_000));
      return async () => {
        for (const heal of heals) {
          heal();
        }
      };
    },
  },
  {
    name: "kill the leader while a follower can't write its promise",
    aimMs: 5_000,
    survivable: true,
    weight: 1,
    strike: async ({ lab, leader, followers }) => {
      const heal = await lockState(lab, first(followers));
      lab.signal([lab.postmaster(leader)], "SIGKILL");
      return heal;
    },
  },
];

/** Sits in its transaction, and holds back what a follower is to replay. Returns what ends it. */
async function readIdly(lab: LabCluster, id: string): Promise<Heal> {
  await untilSessions(lab, id);
  const reader = new pg.Client({ connectionString: lab.url(id), connectionTimeoutMillis: 5_000 });
  reader.on("error", () => undefined);
  await reader.connect();
  await reader.query("begin");
  await reader.query("select from accounts");
  return async () => {
    await reader.end().catch(() => undefined);
  };
}

const held: readonly Fault[] = [
  {
    name: "kill the leader while idle readers hold back its DDL on every follower",
    aimMs: 1_000,
    survivable: true,
    mostMs: 15_000,
    weight: 0.5,
    strike: async ({ lab, leader, followers }) => {
      const heals = await Promise.all(followers.map((id) => readIdly(lab, id)));
      await withClient(lab.url(leader), (client) =>
        client.query("alter table accounts alter column balance set default 0"),
      );
      lab.signal([lab.postmaster(leader)], "SIGKILL");
      return healAll(...heals);
    },
  },
];

/** A failover's steps as the node sees them that is to lead. */
const failoverSteps = ["fenced", "candidate", "elected", "leader"] as const;
type FailoverStep = (typeof failoverSteps)[number];
const stepTimeoutMs = 20_000;

/** The node that has come this far, or further: steps may be too short to be seen. */
function nodeAtStep(lab: LabCluster, leader: string, step: FailoverStep): Promise<string | undefined> {
  const far = failoverSteps.slice(failoverSteps.indexOf(step)) as readonly (string | null)[];
  return new Promise((resolve) => {
    const end = (id: string | undefined): void => {
      clearTimeout(timer);
      setImmediate(unfollow);
      resolve(id);
    };
    const timer = setTimeout(() => end(undefined), stepTimeoutMs);
    const unfollow = lab.follow(({ nodes }) => {
      const found = nodes.find(({ id, state }) => id !== leader && far.includes(state));
      if (found !== undefined) {
        end(found.id);
      }
    });
  });
}

const atEachStep: readonly Fault[] = failoverSteps.map((step) => ({
  name: `kill the leader and, as soon as another node is ${step}, that one`,
  aimMs: 5_000,
  survivable: true,
  weight: 0.5,
  strike: async ({ lab, leader }) => {
    const reached = nodeAtStep(lab, leader, step);
    lab.signal([lab.postmaster(leader)], "SIGKILL");
    const id = await reached;
    if (id !== undefined) {
      killNode(lab, id);
    }
    return nothing;
  },
}));

const pairs: readonly Fault[] = [
  ...atEachStep,
  {
    name: "kill every orchestrator",
    aimMs: 100,
    survivable: true,
    weight: 1,
    strike: async ({ lab }) => {
      for (const id of lab.orchestrators) {
        await lab.halt(id);
      }
      return () => restartOrchestrators(lab, lab.orchestrators);
    },
  },
  {
    name: "kill two nodes at once",
    aimMs: 5_000,
    survivable: true,
    weight: 0.5,
    strike: async ({ lab, leader, followers }) => {
      killNode(lab, leader);
      killNode(lab, first(followers));
      return nothing;
    },
  },
  {
    name: "kill the leader and, during the failover, another node",
    aimMs: 5_000,
    survivable: true,
    weight: 0.5,
    strike: async ({ lab, leader, followers, random }) => {
      killNode(lab, leader);
      await delay(random.whole(0, 500));
      killNode(lab, first(followers));
      return nothing;
    },
  },
  {
    name: "kill the leader and, during the failover, orchestrators",
    aimMs: 5_000,
    survivable: true,
    weight: 1,
    strike: async ({ lab, leader, random }) => {
      const [, ...others] = random.shuffle(lab.orchestrators);
      lab.signal([lab.postmaster(leader)], "SIGKILL");
      for (const id of others) {
        await delay(random.whole(0, 200));
        lab.signal([lab.pid(id)], "SIGKILL");
      }
      return nothing;
    },
  },
  {
    name: "cut the leader off and kill another node",
    aimMs: null,
    survivable: false,
    weight: 0.5,
    strike: async ({ lab, leader, followers }) => {
      const heal = await lab.net.block({ from: leader, to: "*" }, { from: "*", to: leader });
      killNode(lab, first(followers));
      return heal;
    },
  },
];

export const allFaults: readonly Fault[] = [
  ...kills,
  ...freezes,
  ...cuts,
  ...disks,
  ...losses,
  ...returns,
  ...held,
  ...pairs,
  ...storageFaults,
  ...restartFaults,
  ...clockFaults,
];

/** Which fault has this number, from 1: each once in random order, then as the weights say. */
export function faultAt(seed: number, faults: readonly Fault[], number: number): Fault {
  const ofFirstRound = Random.stream(seed, "first round").shuffle(faults)[number - 1];
  const bag = faults.flatMap((fault) => Array.from({ length: Math.round(fault.weight * 10) }, () => fault));
  return ofFirstRound ?? Random.stream(seed, `fault ${number}`).pick(bag);
}
