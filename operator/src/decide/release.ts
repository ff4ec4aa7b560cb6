/**
 * A gateway serves only shards of its own release, and holds its clients otherwise. So with shards the followers get a
 * new release first, then the gateways, and then all leaders hand over at once (docs/upgrade.md).
 */
import { runs, type Shard } from "../roster.ts";
import { type Action, cohortOf, type Facts, factsOf, isWell, isWhole, type Step, wait } from "./facts.ts";

const isOutdated = (facts: Facts, id: string): boolean => factsOf(facts, id).pod?.isOutdated === true;

/** The shards whose leader has yet to change its release. */
function dueShards(facts: Facts): Shard[] {
  return facts.roster.shards.filter(({ name }) => {
    const leader = facts.leaders.get(name);
    return (
      facts.roster.spec.shards !== undefined && leader?.isEarlier === true && isOutdated(facts, leader.id)
    );
  });
}

export const changesRelease = (facts: Facts): boolean => dueShards(facts).length > 0;

/** A failover to an upgraded follower also begins it. From then on clients wait, so nothing may hold up the rest. */
const hasPauseBegun = ({ leaders }: Facts): boolean =>
  leaders.values().some(({ isEarlier }) => isEarlier === false);

const areFollowersDone = (facts: Facts): boolean =>
  facts.roster.shards
    .filter(runs)
    .every(
      (shard) =>
        isWhole(facts, shard) &&
        cohortOf(facts, shard).every(
          (id) => id === facts.leaders.get(shard.name)?.id || !isOutdated(facts, id),
        ),
    );

export const keepsGateways = (facts: Facts): boolean =>
  changesRelease(facts) &&
  !hasPauseBegun(facts) &&
  (!areFollowersDone(facts) || facts.unacceptedLoss !== undefined);

/** New gateways hold their clients until the leaders have changed, so this is the last moment to ask for consent. */
export const isPauseNext = (facts: Facts): boolean =>
  changesRelease(facts) &&
  !hasPauseBegun(facts) &&
  areFollowersDone(facts) &&
  facts.hasOutdatedGateway === true;

/** A leader without an upgraded follower restarts. */
function switchOver(facts: Facts, shard: Shard): Action {
  const { id = "", ruleset } = facts.leaders.get(shard.name) ?? {};
  const able = [...(ruleset?.leaders.keys() ?? [])].filter((each) => each !== id);
  const good = able.filter((each) => !isOutdated(facts, each) && isWell(facts, shard, each));
  const [to] = good;
  // If it may, the operation chooses: it knows who has the logical slots.
  return to === undefined
    ? { kind: "delete", node: id }
    : {
        kind: "operation",
        name: "switchover",
        // Consent was asked for before the gateways changed. No shard may stay behind now.
        input: { ...(good.length < able.length && { to }), acceptLoss: true },
        shard: shard.name,
      };
}

/** Returns false if it is the followers' turn, or if no release changes. */
export function* leadersTogether(facts: Facts): Generator<Step, boolean> {
  if (facts.unacceptedLoss !== undefined) {
    yield wait(`The upgrade waits: ${facts.unacceptedLoss}`);
    return true;
  }
  if (!changesRelease(facts) || keepsGateways(facts)) {
    return false;
  }
  if (facts.hasOutdatedGateway === true && !hasPauseBegun(facts)) {
    yield wait("The shards switch over when all gateways have the new image");
    return true;
  }
  const due = dueShards(facts);
  yield {
    reason: "HandingOver",
    text: `Switching ${due.map(({ name }) => name).join(", ")} over to the new release`,
    action: { kind: "together", actions: due.map((shard) => switchOver(facts, shard)) },
  };
  return true;
}
