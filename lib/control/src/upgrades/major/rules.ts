/** The rules of the new cluster: those of the old one, for the nodes where they are now. */
import { formatRuleset, memberOf, planRulesetChange, type Ruleset } from "@quorate/consensus";
import { addressProperties } from "@quorate/proto/coordination/addresses.ts";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { findNode, type Shard } from "../../deployment/deployment.ts";
import { leaderAmong } from "../../nodes/bring-up-step.ts";
import { withSession } from "../../nodes/cohort.ts";
import { leave, whole } from "../../nodes/rolling.ts";
import { persist } from "./clusters.ts";

const settleTimeoutMs = 180_000;
const changeTimeoutMs = 10_000;

/** One step. True: they are in force. */
async function approach(
  session: CohortSession,
  cluster: Shard,
  model: Ruleset | undefined,
): Promise<boolean> {
  const leader = leaderAmong(session.statuses());
  const current = session.observation().rulesets.at(-1);
  if (leader === undefined || current === undefined) {
    throw new Error("no node leads");
  }
  const cohort = (model ?? current).cohort.map((node) => {
    const incarnation = memberOf(current, node.id)?.incarnation;
    const { host, ports } = findNode(cluster, node.id);
    if (incarnation === undefined) {
      throw new Error(
        `${node.id} hasn't joined. Can the nodes reach ${host} at ${ports.postgres} and ${ports.grpc}?`,
      );
    }
    return {
      ...node,
      incarnation,
      properties: { ...node.properties, ...addressProperties(host, ports.postgres, ports.grpc) },
    };
  });
  const wanted = { ...(model ?? current), cohort, version: current.version + 1 };
  if (formatRuleset({ ...wanted, version: current.version }) === formatRuleset(current)) {
    return leader.ruleset?.version === current.version;
  }
  if (!wanted.leaders.has(leader.node)) {
    await leave(session, leader.node);
    return false;
  }
  const { term } = leader;
  const streaming = new Set(
    leader.followers.filter(({ member, ignored }) => member && ignored === null).map(({ node }) => node),
  );
  const plan = planRulesetChange({ leader: leader.node, term, current, pending: null, wanted, streaming });
  if (!plan.ok) {
    throw new Error(plan.message);
  }
  await session
    .client(leader.node)
    ?.changeRuleset({ term, rule: plan.rule, ruleset: plan.ruleset, timeoutMs: changeTimeoutMs });
  return false;
}

/** Returns when all nodes that answer stream under these rules. Without `model`, only addresses change. */
export function settleRules(cluster: Shard, model?: Ruleset): Promise<void> {
  return withSession(cluster, async (session) => {
    await persist(
      'the new cluster to have its rules ("quorate status --twin")',
      () => approach(session, cluster, model),
      { timeoutMs: settleTimeoutMs },
    );
    await whole(session, "an upgrade needs a complete cluster");
  });
}
