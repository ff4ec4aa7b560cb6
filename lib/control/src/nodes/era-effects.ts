/** What a promotion or a recovery does besides its plan: to a pause, to delays, and to nodes that take no part. Pure. */
import { formatLsn, parseLsn, pauseLeftMs, replayDelayOf } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { ReplyOf } from "@quorate/proto/management.ts";

type Plan = ReplyOf<"planRecovery">;

const isDelayed = (status: NodeStatus): boolean => replayDelayOf(status, status.node) > 0;

function aheadLines(status: NodeStatus, isKnownToNodes: boolean): string[] {
  const { node, flushedLsn } = status;
  return [
    `${node} HAS MORE: its log ends at ${flushedLsn === null ? "an unknown place" : formatLsn(flushedLsn)}, but it takes no part, so the cluster won't have those commits.`,
    isDelayed(status)
      ? `  Its queries show only what it has replayed, and it is delayed.`
      : `  Beforehand, "quorate psql --node ${node}" reads them.`,
    ...(isKnownToNodes
      ? [
          `  "quorate cluster recover --dry-run" shows how to continue with ${node}, too. That permanently removes the nodes that don't answer.`,
        ]
      : []),
    `  Afterwards they are only in data.before-N on ${node}, until "quorate node clear ${node}": pg_waldump lists them.`,
  ];
}

/** `heard`: from before it began. The nodes of a local cluster don't know its observers, so the plan may lack them. */
export function effectLines(
  { survivors, empty, loss, witnesses }: Plan,
  heard: readonly NodeStatus[],
): string[] {
  if (loss === undefined) {
    return [];
  }
  const founders = heard.filter(({ node }) => survivors.includes(node));
  const others = heard.filter(
    ({ node, flushedLsn }) => !survivors.includes(node) && (flushedLsn !== null || witnesses?.includes(node)),
  );
  const term = Math.max(0, ...founders.map((each) => each.term));
  const end = parseLsn(loss.endLsn) ?? 0n;
  const hasMore = (status: NodeStatus): boolean =>
    !loss.isNone && (status.term > term || (status.term === term && (status.flushedLsn ?? 0n) > end));
  return [
    ...others.flatMap((status) => [
      ...(hasMore(status) ? aheadLines(status, empty.includes(status.node)) : []),
      `${status.node} puts its data aside, and is copied again.${isDelayed(status) ? " Its delay starts again from the current data." : ""}`,
    ]),
    ...founders.filter(isDelayed).map(({ node }) => `The delay of ${node} ends: it replays all that it has.`),
    ...(pauseLeftMs(heard) > 0
      ? ['The pause of automatic failover ends. To keep it, run "quorate leader pause-failover" afterwards.']
      : []),
  ];
}
