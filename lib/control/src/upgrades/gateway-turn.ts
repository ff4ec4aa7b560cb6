/**
 * The gateways' part in the upgrade of a sharded cluster. Each gateway of another release has a successor that waits
 * (gateway/src/takeover/upgrade-turn.ts). Once that has the clients, it holds them until the shards have its release.
 */
import { poll } from "@quorate/common";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { type Gateway, gatewaysOf, watchersOf } from "../insight/gateways.ts";

/** A node's own gateway ends the clients that can't move after three seconds. A standalone one would keep them longer. */
const drainMs = 3_500;
const lookAgainMs = 20;

export type Succession = { readonly gateway: Gateway; readonly successor: Gateway | undefined };

const pidOf = ({ name }: Gateway): number => Number(name.slice(name.lastIndexOf("/") + 1));
export const placeOf = ({ name }: Gateway): string => name.slice(0, name.lastIndexOf("/"));

/** The gateways of other releases. One that doesn't answer counts as such. */
export async function successions(home: Shard): Promise<Succession[]> {
  const asked = gatewaysOf(home, await watchersOf(home)).gateways.map(async (gateway) => {
    const request = { name: gateway.name, show: ["UPGRADE"] };
    const answer = await manage(gateway.through, "askGateway", request).catch(() => undefined);
    // PEER(0.4): It doesn't know the command.
    const [version, waitsFor] = answer !== undefined && "rows" in answer ? (answer.rows[0] ?? []) : [];
    return { gateway, version, waitsFor };
  });
  const all = await Promise.all(asked);
  return all
    .filter(({ version }) => version !== sqlVersion)
    .map(({ gateway }) => ({
      gateway,
      successor: all.find(
        (each) => placeOf(each.gateway) === placeOf(gateway) && each.waitsFor === pidOf(gateway),
      )?.gateway,
    }));
}

/** Returns when the earlier gateways have passed on their clients, so that all their transactions have ended. */
export async function callSuccessors(home: Shard, all: readonly Succession[]): Promise<void> {
  const called = all.flatMap(({ gateway, successor }) => (successor ? { gateway, successor } : []));
  // Once one gateway holds its clients, the switchover must follow. Running the command again calls those that were missed.
  await Promise.allSettled(
    called.map(({ successor: { through, name } }) => manage(through, "callGateway", { name })),
  );
  const haveGone = async (): Promise<boolean> =>
    (await watchersOf(home)).every(({ gateways }) =>
      gateways.every(({ name }) => !called.some(({ gateway }) => gateway.name === name)),
    );
  // The clients that are left can't move, and the switchover ends their sessions anyway.
  await poll(haveGone, { what: "the gateways", timeoutMs: drainMs, intervalMs: lookAgainMs }).catch(
    () => undefined,
  );
}
