/**
 * Nodes that are in the cluster's record. That says which nodes there are, and the ruleset says under which policy. The
 * leader brings new nodes into the cohort.
 */
import { codeOf } from "@quorate/common";
import { parsePolicy } from "@quorate/config/policy-text.ts";
import { builtInPolicies } from "@quorate/consensus";
import { manage } from "@quorate/proto/management.ts";
import type { ClusterNode, Shard } from "../../deployment/deployment.ts";
import { answers, askLeader, describeAll, grpcAddress, leaderNode } from "../../deployment/observe.ts";
import { formatAddress, nodeSpecOf } from "../../deployment/places.ts";
import type { Invitation, MemberChange, NodeSupply } from "../../deployment/provider.ts";
import { bad, cliErrors } from "../../error-codes.ts";
import { control } from "../../nodes/control-request.ts";
import { addToResult, say, showSteps } from "../../report.ts";

/** Prints a token. A dry run returns its steps. */
export async function invite(
  shard: Shard,
  { spec, replaces }: Invitation,
  dryRun: boolean,
): Promise<{ steps: string[] } | undefined> {
  const wish = nodeSpecOf(spec);
  const leader = await leaderNode(shard).catch((error: unknown) => {
    throw replaces !== undefined && codeOf(error) === "no_leader"
      ? cliErrors.error(
          "no_leader",
          `${replaces} can't be replaced, because that needs a leader, and no node leads at the moment. "quorate status" says why. If a majority of the machines is lost for good, see "Too many machines are gone" in docs/recover.md`,
        )
      : error;
  });
  if (replaces !== undefined) {
    say(
      `${replaces} doesn't answer. An empty machine can take its place, at any address. Keep the old one switched off.`,
    );
  }
  if (dryRun) {
    const steps = [
      "make a token for the new machine",
      "when that has joined: copy the data, then change the ruleset",
    ];
    return showSteps(steps);
  }
  const token = await manage(grpcAddress(leader), "invite", { wish, replaces });
  const zone = replaces === undefined && wish.zone === undefined ? "with its --zone, and " : "";
  say(`Within an hour, run this on the new machine (${zone}with --systemd if it has the package):`);
  say(`  quorate node join ${formatAddress(leader)} --token ${token}`);
  say(`For a container, set QUORATE_JOIN=${formatAddress(leader)} and QUORATE_TOKEN to this token.`);
  addToResult({ address: formatAddress(leader), token });
  return undefined;
}

/** The nodes' own orchestrators must know the policy. */
export async function checkPolicy(shard: Shard, text: string | undefined): Promise<void> {
  const policy = text === undefined ? undefined : parsePolicy(text).policy;
  if (policy === undefined || builtInPolicies.includes(policy)) {
    return;
  }
  const unaware = (await describeAll(shard)).find(({ policies }) => !policies.includes(policy.name));
  if (unaware !== undefined) {
    throw bad(
      `${unaware.node} doesn't know the policy ${policy.name}: add its module to orchestrator.policies in each sidecar.json, and restart the services`,
    );
  }
}

/** Otherwise the leader would bring them back. */
export async function markLeaving(shard: Shard, { remove = [] }: MemberChange): Promise<void> {
  for (const { id } of remove) {
    await askLeader(shard, "markNode", { id, as: "leaving" });
  }
}

/** Returns whether its certificates are revoked. */
async function removeFromRecord(shard: Shard, node: ClusterNode, purge: boolean): Promise<void> {
  const { id } = node;
  if (purge) {
    await manage(grpcAddress(node), "putAside", {});
    await control(grpcAddress(node), "clear");
  }
  await askLeader(shard, "markNode", { id, as: "gone" });
  say(`${id} is no longer part of the cluster${purge ? "; its data is removed" : ""}.`);
}

export function machineSupply(shard: Shard): NodeSupply {
  return {
    shard: () => shard,
    source: { invite: (request, dryRun) => invite(shard, request, dryRun) },
    async check({ remove = [], purge = false, policy }) {
      await checkPolicy(shard, policy);
      for (const { id } of purge ? remove : []) {
        if (!(await answers(shard, id))) {
          throw cliErrors.error(
            "node_unreachable",
            `${id} doesn't answer, so its data can't be removed: leave out --purge`,
          );
        }
      }
    },
    begin: (change) => markLeaving(shard, change),
    async destroy(node, purge) {
      await removeFromRecord(shard, node, purge);
      say(
        `On ${node.host}, stop its service and remove its directory: that still has the cluster's secrets.`,
      );
      say(
        'Its certificates are revoked. If somebody else may get access to its disk, also run "quorate certs rotate".',
      );
    },
  };
}

export function podSupply(shard: Shard): NodeSupply {
  return {
    ...machineSupply(shard),
    source: {
      async invite({ replaces }) {
        throw bad(
          replaces === undefined
            ? "the operator makes the nodes of this cluster: raise nodes or observers in its spec"
            : `${replaces} doesn't answer. The operator replaces it after replaceAfterSeconds: see docs/kubernetes.md`,
        );
      },
    },
    async destroy(node, purge) {
      await removeFromRecord(shard, node, purge);
      say("The operator deletes its pod and its volume.");
    },
  };
}
