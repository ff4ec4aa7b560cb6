/** Observes a cluster's objects and sidecars once, and returns them as facts for the decisions. */

import type { V1Deployment, V1Pod } from "@kubernetes/client-node";
import { whyNoSessions } from "@quorate/consensus";
import { recordedLogins } from "@quorate/control/declared/schema.ts";
import type { Facts, NodeFacts } from "../decide/facts.ts";
import { claimFacts, fullDisk, nodeState, podFacts } from "../decide/sights.ts";
import { suffixes } from "../names.ts";
import { nodePod } from "../objects/nodes.ts";
import type { Roster } from "../roster.ts";
import type { Database, ShardObservation } from "./database.ts";
import type { OwnedObjects, Texts } from "./owned-objects.ts";
import { authorityIn, bindPasswordOf, passwordPrint, restSecretsOf } from "./secrets.ts";

export type Observation = {
  readonly facts: Facts;
  readonly sights: ReadonlyMap<string, ShardObservation>;
  readonly pods: readonly V1Pod[];
  /** By node. */
  readonly nodePods: ReadonlyMap<string, V1Pod>;
  readonly passwords: ReadonlyMap<string, string>;
};

export type Known = {
  readonly roster: Roster;
  readonly keys: Texts | undefined;
  readonly passwords: Observation["passwords"];
};

/** The pods that are ending aren't among its replicas. */
function isOutdated(gateways: V1Deployment | undefined, image: string): boolean {
  const { metadata, spec, status } = gateways ?? {};
  return (
    gateways !== undefined &&
    (spec?.template.spec?.containers.some((each) => each.image === image) !== true ||
      status?.observedGeneration !== metadata?.generation ||
      status?.updatedReplicas !== status?.replicas)
  );
}

export async function observeCluster(
  owned: OwnedObjects,
  database: Database,
  { roster, keys, passwords }: Known,
): Promise<Observation> {
  const { api, owner } = owned;
  const sights =
    keys === undefined ? new Map<string, ShardObservation>() : await database.look(roster, authorityIn(keys));
  // Not from the cache: it may not show yet that the last step has stopped a pod.
  const pods = await api.list("Pod", owner.namespace, owner.name);
  const nodes = new Map<string, NodeFacts>();
  const nodePods = new Map<string, V1Pod>();
  for (const shard of roster.shards) {
    const sight = sights.get(shard.name);
    for (const node of shard.nodes.filter(({ stage }) => stage !== "gone")) {
      const { id } = node;
      const wanted = nodePod(owner, roster, shard, node);
      const found = pods.find(({ metadata }) => metadata?.name === wanted.metadata?.name);
      const claim = owned.cached("PersistentVolumeClaim", id);
      const machine = api.cached("Node", undefined, found?.spec?.nodeName ?? "");
      const pod = found && podFacts({ pod: found, wanted, machine, claim, nowMs: Date.now() });
      const picture = sight?.picture.nodes.find((each) => each.id === id);
      nodes.set(id, {
        pod,
        claim: claim && claimFacts(claim, Date.now()),
        state: picture === undefined ? "silent" : nodeState(picture, sight?.statuses.get(id), sight?.writer),
        refusal: whyNoSessions(sight?.statuses.get(id))?.reason,
        disk: sight?.descriptions.get(id)?.disk ?? fullDisk(pod),
      });
      if (found !== undefined) {
        nodePods.set(id, found);
      }
    }
  }
  const leaders = new Map([...sights].flatMap(([name, { leader }]) => (leader ? [[name, leader]] : [])));
  const prints = new Map(
    keys && [...passwords].map(([role, password]) => [role, passwordPrint(keys, role, password)]),
  );
  const hasBackupSecret = owned.cached("Secret", suffixes.backup) !== undefined;
  const rest = restSecretsOf(owned);
  const restPrint = keys && rest && passwordPrint(keys, "rest", JSON.stringify([roster.spec.rest, rest]));
  const logins = recordedLogins(roster.spec.logins, bindPasswordOf(owned));
  const hasPassword =
    roster.spec.logins?.ldapPasswordSecret === undefined || logins.bindPassword !== undefined;
  const loginsPrint = keys && hasPassword ? passwordPrint(keys, "logins", JSON.stringify(logins)) : undefined;
  return {
    facts: {
      name: owner.name,
      roster,
      nodes,
      leaders,
      lateLeaders: new Map(
        [...sights].flatMap(([name, { lateLeader }]) => (lateLeader ? [[name, lateLeader]] : [])),
      ),
      sleepers: new Map([...sights].flatMap(([name, { sleeper }]) => (sleeper ? [[name, sleeper]] : []))),
      passwords: prints,
      hasBackupSecret,
      hasOutdatedGateway: isOutdated(
        owned.cached("Deployment", suffixes.gateway),
        roster.spec.image ?? owner.image,
      ),
      restPrint,
      loginsPrint,
    },
    sights,
    pods,
    nodePods,
    passwords,
  };
}
