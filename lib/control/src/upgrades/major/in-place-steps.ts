/** The steps of an upgrade in place, from the running old cluster to the decision (docs/internals/decisions.md#0023-upgrade-in-place). */
import { randomBytes } from "node:crypto";
import { newSystemIdentifier } from "@quorate/backup/control-file.ts";
import { messageOf } from "@quorate/common";
import type { NodeStatus } from "@quorate/proto";
import type { InPlacePlan, InPlaceStep } from "@quorate/proto/in-place.ts";
import { manage } from "@quorate/proto/management.ts";
import { findNode, type Shard } from "../../deployment/deployment.ts";
import { grpcAddress } from "../../deployment/observe.ts";
import { cliErrors } from "../../error-codes.ts";
import { betweenSteps } from "../../interrupt.ts";
import { say } from "../../report.ts";
import type { Programs } from "./check.ts";

export const workTimeoutMs = 24 * 3_600_000;
const attendMs = 3_000;
const answerTimeoutMs = 20_000;

/** A shard, or the whole of a cluster without shards. */
export type Part = { readonly shard: Shard; readonly leader: NodeStatus; readonly programs: Programs };

export type Goal = {
  readonly major: number;
  readonly needsArchive: boolean;
  /** Also if home is the only one. */
  readonly hasShards: boolean;
  /** Runs when no distributed transaction is open or can begin. */
  readonly whenDrained?: (() => Promise<unknown>) | undefined;
};

type Seat = {
  readonly name: string;
  readonly address: string;
  readonly isSource: boolean;
  readonly plan: InPlacePlan;
};

/** Pure. `parts`: home first. The node that decides comes first. */
export function seatsOf(
  parts: readonly Part[],
  { major, needsArchive, hasShards }: Goal,
  id: string,
  nowMs: number,
): Seat[] {
  const names = parts.map(({ shard }) => shard.file.cluster);
  const identifiers = Object.fromEntries(
    names.map((name, at) => [name, String(newSystemIdentifier(nowMs, at))]),
  );
  const addresses = parts.map(({ shard: { file } }) => [file.cluster, file.nodes.map(grpcAddress)] as const);
  return parts.flatMap(({ shard, leader, programs }, at) => {
    const { cluster, nodes } = shard.file;
    const source = findNode(shard, leader.node);
    return [source, ...nodes.filter((node) => node !== source)].map((node) => {
      const asked = at > 0 ? addresses.slice(0, 1) : node === source ? addresses.slice(1) : [];
      const plan = {
        id,
        major,
        needsArchive,
        binDir: programs.get(node.id)?.binDir ?? "",
        source: { id: source.id, address: grpcAddress(source) },
        peers: nodes.filter((each) => each !== node).map(grpcAddress),
        term: leader.term,
        rulesetVersion: leader.ruleset?.version ?? 0,
        ...(hasShards && { shards: { home: names[0] ?? "", identifiers, peers: Object.fromEntries(asked) } }),
      };
      const name = parts.length > 1 ? `${cluster}/${node.id}` : node.id;
      return { name, address: grpcAddress(node), isSource: node === source, plan };
    });
  });
}

/** Pure. Gateways would refuse every later change of definitions in these databases. */
export function differingDatabases(ofShards: readonly Readonly<Record<string, string>>[]): string[] {
  return [...new Set(ofShards.flatMap(Object.keys))].filter(
    (database) => new Set(ofShards.map((digests) => digests[database])).size > 1,
  );
}

/** Returns when the upgrade is decided, for all shards. The nodes do the rest. */
export async function reachDecision(parts: readonly Part[], goal: Goal): Promise<void> {
  const id = randomBytes(24).toString("base64url");
  const seats = seatsOf(parts, goal, id, Date.now());
  const [sources, others] = [
    seats.filter(({ isSource }) => isSource),
    seats.filter(({ isSource }) => !isSource),
  ];
  const held: Seat[] = [];
  const ask = (nodes: readonly Seat[], step: InPlaceStep, timeoutMs = answerTimeoutMs) =>
    nodes.map(({ address }) => manage(address, "inPlaceStep", { id, step }, timeoutMs));
  // A node that dies ends the attempt at once, also while another one works.
  const lost = Promise.withResolvers<unknown>();
  const attending = setInterval(() => Promise.all(ask(held, "attend")).catch(lost.resolve), attendMs);
  const take = async (nodes: readonly Seat[], step: InPlaceStep, line: string) => {
    if (nodes.length === 0) {
      return [];
    }
    betweenSteps();
    say(`${nodes.map(({ name }) => name).join(", ")}: ${line}`);
    return Promise.race([
      Promise.all(ask(nodes, step, workTimeoutMs)),
      lost.promise.then((error) => Promise.reject(error)),
    ]);
  };
  let outcome = "The upgrade is aborted, and the cluster continues with its old data";
  try {
    for (const seat of seats) {
      await manage(seat.address, "inPlaceHold", seat.plan);
      held.push(seat);
    }
    if (goal.hasShards) {
      await take(sources, "drain", "ending the open transactions; clients wait from now on");
      await goal.whenDrained?.();
    }
    await take(sources, "stop", `stopping the leader${goal.hasShards ? "" : "; clients wait from now on"}`);
    await take(others, "stop", "stopping");
    const made = await take(sources, "makeData", "running pg_upgrade on a copy of the data");
    const differing = differingDatabases(made.map(({ digests = {} }) => digests));
    if (differing.length > 0) {
      throw new Error(
        `after pg_upgrade the shards would have different definitions in ${differing.join(", ")}`,
      );
    }
    await take(others, "makeData", "fetching the upgraded data, and verifying its checksums");
    await take(seats.slice(1), "ready", "agreeing");
    outcome = `${seats[0]?.name} knows whether the upgrade is decided, and the other nodes follow it. Run the command again`;
    await take(seats.slice(0, 1), "decide", "deciding");
  } catch (error) {
    await Promise.allSettled(ask(held, "giveUp"));
    throw cliErrors.error("refused", `${messageOf(error)}\n${outcome}.`);
  } finally {
    clearInterval(attending);
  }
  betweenSteps();
  say(`The upgrade is decided. Every node changes to PostgreSQL ${goal.major}.`);
  // They would also find it out by themselves.
  await Promise.allSettled(ask(held, "switch"));
}
