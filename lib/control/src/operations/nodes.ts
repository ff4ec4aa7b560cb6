/** Operations on the nodes of one shard: who leads, who belongs to it, and who runs. */

import {
  delaySecondsSchema,
  pauseSecondsSchema,
  prioritiesSchema,
  returnAfterSchema,
} from "@quorate/config/leadership.ts";
import { z } from "zod";
import type { Shard } from "../deployment/deployment.ts";
import { isForAllShards } from "../deployment/target.ts";
import { bad } from "../error-codes.ts";
import type { Consent } from "../leader/consent.ts";
import type { OperatorAction } from "../nodes/node-control.ts";
import { bySpec, type Requirement, standalone } from "./capabilities.ts";
import { optional, planOrDone, row } from "./row.ts";

const { flag, text, texts, count } = optional;
const id = z.string();
const dryRun = flag;
const acceptLoss = flag;
const ownNodes: Requirement[] = [
  {
    capability: "notRegister",
    refusal: () =>
      bad('the fleet\'s own cluster keeps its nodes and its policy: "quorate fleet drain" moves them'),
  },
  bySpec,
];

const leader = () => import("../leader/change-leader.ts");
const consent = () => import("../leader/consent.ts");
const leadership = () => import("../leader/leadership.ts");
const shards = () => import("../deployment/each-shard.ts");
const lives = () => import("../nodes/lives.ts");
const members = () => import("../nodes/membership.ts");
const regions = () => import("../nodes/region.ts");
const sleep = () => import("../nodes/suspend.ts");

const confirmIfLeader = async (shard: Shard, input: Consent & { readonly id: string }): Promise<void> =>
  (await consent()).confirmOnShards([shard], input, (leader) => leader === input.id);

const control = (action: OperatorAction) =>
  row({
    scope: "shard",
    input: { id, force: flag, acceptLoss },
    requires: [],
    async run(cluster, input) {
      if (action === "stop" || action === "restart") {
        await confirmIfLeader(cluster, input);
      }
      return (await import("../nodes/node-control.ts")).nodeControl(cluster, action, input.id, input);
    },
  });

const onData = (body: "acceptLife" | "putBack" | "clearAside") =>
  row({
    scope: "shard",
    input: { id, dryRun },
    requires: [],
    run: async (cluster, input) => (await lives())[body](cluster, input.id, input),
  });

export const rows = {
  switchover: row({
    scope: "shard",
    input: { to: text, wait: count, force: flag, acceptLoss, dryRun },
    requires: [],
    async run(cluster, input) {
      await (await consent()).confirmOnShards([cluster], input);
      return (await leader()).switchover(cluster, input);
    },
  }),
  failover: row({
    scope: "shard",
    input: { to: text, dryRun },
    requires: [],
    run: async (cluster, input) => (await leader()).failover(cluster, input),
  }),
  "leader prefer": row({
    scope: "either",
    input: {
      zone: text,
      priority: prioritiesSchema.exactOptional(),
      returnAfter: returnAfterSchema.exactOptional(),
      reset: flag,
    },
    requires: [bySpec],
    run: async (cluster, input, target) =>
      (await leadership()).prefer(cluster, isForAllShards(cluster, target), input),
  }),
  "leader pause-failover": row({
    scope: "either",
    input: { seconds: pauseSecondsSchema },
    requires: [],
    run: async (cluster, { seconds }, target) =>
      (await leadership()).pauseFailover(cluster, isForAllShards(cluster, target), seconds),
  }),
  "leader resume-failover": row({
    scope: "either",
    input: {},
    requires: [],
    run: async (cluster, _, target) =>
      (await leadership()).resumeFailover(cluster, isForAllShards(cluster, target)),
  }),
  "node delay": row({
    scope: "shard",
    input: { id, seconds: delaySecondsSchema },
    requires: [standalone()],
    run: async (cluster, input) =>
      (await import("../nodes/delay.ts")).setDelay(cluster, input.id, input.seconds),
  }),
  "node stop": control("stop"),
  "node start": control("start"),
  "node restart": control("restart"),
  "node kill": control("kill"),
  "node add": row({
    scope: "shard",
    input: {
      id: text,
      zone: text,
      region: text,
      observer: flag,
      delay: delaySecondsSchema.exactOptional(),
      dryRun,
    },
    requires: ownNodes,
    // Making a token for a machine takes a single step, so that needs no job.
    job: { when: ({ provider }) => provider.createsNodes },
    run: async (cluster, input) => planOrDone(input, (await members()).addNode(cluster, input)),
  }),
  "node remove": row({
    scope: "shard",
    input: { id, policy: text, purge: flag, acceptLoss, dryRun },
    requires: ownNodes,
    job: { isDone: (code) => code === "unknown_node" },
    async run(cluster, input) {
      await confirmIfLeader(cluster, input);
      return planOrDone(input, (await members()).removeNode(cluster, input.id, input));
    },
  }),
  "node replace": row({
    scope: "shard",
    input: { id, acceptLoss, dryRun },
    requires: ownNodes,
    job: true,
    async run(cluster, input) {
      await confirmIfLeader(cluster, input);
      return planOrDone(input, (await members()).replaceNode(cluster, input.id, input));
    },
  }),
  "policy set": row({
    scope: "either",
    input: { policy: z.string(), acceptLoss, dryRun },
    requires: ownNodes,
    job: true,
    async run(cluster, input, target) {
      const change = async (how: { readonly dryRun?: boolean }) =>
        (await shards()).onEachShard(cluster, target, how, async (shard, options) =>
          (await members()).choosePolicy(shard, input.policy, options),
        );
      await (await consent()).confirmPlan(cluster, target, input, () => change({ dryRun: true }));
      return planOrDone(input, change(input));
    },
  }),
  "node lives": row({
    scope: "shard",
    input: {},
    requires: [],
    run: async (cluster) => (await lives()).showLives(cluster),
  }),
  "node accept": onData("acceptLife"),
  "node put-back": onData("putBack"),
  "node clear": onData("clearAside"),
  "cluster restart": row({
    scope: "either",
    input: { ids: texts, wait: count, acceptLoss, dryRun },
    requires: [],
    job: true,
    async run(cluster, { ids = [], ...input }, target) {
      const isNamed = (leader: string): boolean => ids.length === 0 || ids.includes(leader);
      await (await consent()).confirmLoss(cluster, target, input, isNamed);
      const { restartShards } = await import("../nodes/restart-shards.ts");
      return planOrDone(input, restartShards(cluster, target, ids, input));
    },
  }),
  "cluster recover": row({
    scope: "shard",
    input: { acceptLoss: flag, dryRun },
    requires: [standalone()],
    run: async (cluster, input) => (await import("../nodes/recover.ts")).recover(cluster, input),
  }),
  "region switch": row({
    scope: "all",
    input: { region: z.string(), acceptLoss, dryRun },
    requires: [standalone(), bySpec],
    job: true,
    async run(cluster, input, target) {
      const change = async (how: { readonly dryRun?: boolean }) =>
        (await regions()).switchRegion(cluster, target, input.region, how);
      await (await consent()).confirmPlan(cluster, target, input, () => change({ dryRun: true }));
      return planOrDone(input, change(input));
    },
  }),
  "region promote": row({
    scope: "all",
    input: { region: z.string(), acceptLoss: flag, dryRun },
    requires: [standalone()],
    run: async (cluster, input) => (await regions()).promote(cluster, input.region, input),
  }),
  "cluster suspend": row({
    scope: "all",
    input: { after: count, force: flag },
    requires: [
      {
        capability: "notRegister",
        refusal: () => bad("the fleet's own cluster stays awake, because all hosts read the map from it"),
      },
    ],
    run: async (cluster, { after, force = false }) =>
      after === undefined
        ? (await sleep()).suspend(cluster, force)
        : (await sleep()).setIdleTime(cluster, after),
  }),
  "cluster resume": row({
    scope: "either",
    input: {},
    requires: [],
    run: async (cluster) => (await sleep()).resume(cluster),
  }),
};
