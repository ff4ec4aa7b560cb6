/** What `status` and the web page say about the warnings of the nodes' samplers. It is pure. */
import type { ClusterPicture } from "./cluster-status.ts";

const isStuck = (kind: string): boolean => kind === "writers_stuck";
const isStarved = (kind: string): boolean => kind === "clients_stuck";

/** The heading is made from the kind, so the warnings of a later release are shown too. */
function linesOf(nodes: ClusterPicture["nodes"], isWanted: (kind: string) => boolean): string[] {
  return nodes.flatMap(({ id, warnings = [] }) =>
    warnings
      .filter(({ kind }) => isWanted(kind))
      .flatMap(({ kind, reason, advice }) => [
        `${kind.replaceAll("_", " ").toUpperCase()} on ${id}: ${reason}.`,
        `  ${advice}`,
      ]),
  );
}

/** This one is an alarm, because clients are affected now. */
export const stuckWriterLines = ({ nodes, leader }: ClusterPicture): string[] =>
  linesOf(
    nodes.filter(({ id }) => id === leader),
    isStuck,
  );

/** So is this one. Each node reports it for its own gateway, and the leader also for the standalone ones. */
export const stuckClientLines = ({ nodes }: ClusterPicture): string[] => linesOf(nodes, isStarved);

export const warningLines = ({ nodes }: ClusterPicture): string[] =>
  linesOf(nodes, (kind) => !isStuck(kind) && !isStarved(kind));
