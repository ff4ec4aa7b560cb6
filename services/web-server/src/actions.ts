/** Pure: an action of the page is an operation, and its preview is that operation's dry run. */
import { createHash } from "node:crypto";
import { labelSchema, nodeIdSchema } from "@quorate/config/config-file.ts";
import { policyPath } from "@quorate/config/policy-module.ts";
import { builtInPolicies } from "@quorate/consensus";
import type { Call } from "@quorate/control/operations/index.ts";
import { isNeeded } from "@quorate/control/status/advice.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import type { Action, Role } from "@quorate/web/api.ts";
import { z } from "zod";

/** A module would be code that the server runs. */
const policySchema = z
  .string()
  .max(1_000)
  .refine(
    (text) => policyPath(text) === null && builtInPolicies.some(({ name }) => name === text.split(":")[0]),
    'must be one of "quorate policy list"; for a module, use the command line',
  );

const shard = labelSchema;
/** This is the value of a checkbox. */
const acceptLoss = z.literal("on").optional();

export const requestSchema = z.strictObject({
  action: z.discriminatedUnion("verb", [
    z.strictObject({
      shard,
      acceptLoss,
      verb: z.enum(["switchover", "remove", "start"]),
      node: nodeIdSchema,
    }),
    z.strictObject({ shard, acceptLoss, verb: z.literal("restart"), node: nodeIdSchema.optional() }),
    z.strictObject({ shard, verb: z.literal("add"), zone: labelSchema }),
    z.strictObject({ shard, acceptLoss, verb: z.literal("policy"), policy: policySchema }),
  ]),
  fingerprint: z.string().optional(),
});

export const verbsOf = (role: Role, areNodesFixed: boolean): Action["verb"][] =>
  role === "look"
    ? []
    : ["switchover", "restart", "start", ...(areNodesFixed ? [] : (["add", "remove", "policy"] as const))];

/** "start" has no dry run. */
export function callOf(action: Action, dryRun: boolean): Call {
  const consent = action.acceptLoss && { acceptLoss: true };
  switch (action.verb) {
    case "switchover":
      return { name: "switchover", input: { to: action.node, dryRun, ...consent } };
    case "restart":
      return {
        name: "cluster restart",
        input: { ids: action.node === undefined ? [] : [action.node], dryRun, ...consent },
      };
    case "start":
      return { name: "node start", input: { id: action.node } };
    case "remove":
      return { name: "node remove", input: { id: action.node, dryRun, ...consent } };
    case "add":
      return { name: "node add", input: { zone: action.zone, dryRun } };
    case "policy":
      return { name: "policy set", input: { policy: action.policy, dryRun, ...consent } };
    default:
      return action satisfies never;
  }
}

/** The same as a command, for people and for the audit trail. */
export const wordsOf = (action: Action): string[] => [
  ...commandOf(action),
  ...(action.acceptLoss ? ["--accept-loss"] : []),
];

function commandOf(action: Action): string[] {
  switch (action.verb) {
    case "switchover":
      return ["switchover", "--to", action.node];
    case "restart":
      return ["cluster", "restart", ...(action.node === undefined ? [] : [action.node])];
    case "start":
    case "remove":
      return ["node", action.verb, action.node];
    case "add":
      return ["node", "add", "--zone", action.zone];
    case "policy":
      return ["policy", "set", action.policy];
    default:
      return action satisfies never;
  }
}

/** The steps look the same whether or not the cluster can spare the node. */
export function outageOf(action: Action, picture: ClusterPicture): string[] {
  if (action.verb !== "restart" && action.verb !== "remove") {
    return [];
  }
  const { verb, node } = action;
  return picture.nodes
    .filter(({ id }) => id === (node ?? id) && isNeeded(picture, id))
    .map(({ id }) =>
      verb === "restart"
        ? `Writes stop while ${id} restarts, unless more nodes work by then.`
        : `Writes need ${id} now. If another node has failed, fix or remove that one first.`,
    );
}

export type Plan = {
  readonly steps: readonly (string | { readonly kind: string; readonly what: string })[];
  readonly end?: { readonly kind: string; readonly reason: string };
};

/** Without positions in the log, and without the steps' texts, which have some: each commit changes them. */
export function fingerprintOf(
  words: readonly string[],
  plan: Plan,
  warnings: readonly string[],
  picture: ClusterPicture,
): string {
  const { leader, term, ruleset } = picture;
  const nodes = picture.nodes.map(({ id, role, pid, streaming, counts }) => [
    id,
    role,
    pid,
    streaming,
    counts,
  ]);
  const steps = plan.steps.map((step) => (typeof step === "string" ? step : step.kind));
  return createHash("sha256")
    .update(JSON.stringify([words, steps, plan.end?.kind, warnings, leader, term, ruleset?.version, nodes]))
    .digest("base64url");
}
