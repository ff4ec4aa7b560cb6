/** What `status` says about disks that are full, or soon will be (docs/production.md). Pure. */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import type { DiskReport } from "@quorate/proto";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";

const largestTables =
  "SELECT oid::regclass, pg_size_pretty(pg_total_relation_size(oid)) FROM pg_class " +
  "WHERE relkind IN ('r', 'm') ORDER BY pg_total_relation_size(oid) DESC LIMIT 5;";

export const isFull = ({ diskFull, disk }: NodePicture): boolean =>
  diskFull !== null || disk?.level === "short";
const hasRoom = (node: NodePicture): boolean => !isFull(node) && node.disk?.level !== "scarce";

const whatIsLeft = ({ lacksInodes, freeInodes, freeBytes, totalBytes, directory }: DiskReport): string =>
  lacksInodes
    ? `only ${freeInodes} free inodes in ${directory}`
    : `only ${formatBytes(freeBytes)} of ${formatBytes(totalBytes)} free in ${directory}`;

function fullLine({ id, diskFull, disk }: NodePicture): string {
  if (disk?.lacksInodes === true) {
    return `DISK FULL: ${id} has ${whatIsLeft(disk)}. Remove files or drop tables, because each takes an inode.`;
  }
  return diskFull === null && disk !== undefined
    ? `DISK FULL: ${id} has ${whatIsLeft(disk)}, which is less than its minimum of ${formatBytes(disk.minFreeBytes)}.`
    : `DISK FULL: ${id} has no room in ${diskFull}. Free some space, then the node continues by itself.`;
}

/** One that could take over from a leader without room. */
function successorOf({ nodes, ruleset }: ClusterPicture): NodePicture | undefined {
  return nodes.find((node) => node.streaming && hasRoom(node) && ruleset?.leaders[node.id] !== undefined);
}

function adviceForNode(picture: ClusterPicture, node: NodePicture, isRefused: boolean): string[] {
  const { id } = node;
  if (id === picture.leader) {
    const next = successorOf(picture)?.id;
    return next === undefined
      ? []
      : [`  ${id} leads, so WRITES FAIL. ${next} has room: "quorate switchover --to ${next}"`];
  }
  const isStuck = node.diskFull !== null && !node.streaming && node.problem === null;
  return isStuck && picture.leader !== null && !isRefused
    ? [
        `  Removing data on the leader doesn't help ${id}, because it can't replay that. To copy the smaller data, run "quorate node replace ${id}", and meanwhile "quorate node clear ${id}".`,
      ]
    : [];
}

/** What stops writes or a node, and the way out. */
export function fullDisks(picture: ClusterPicture): string[] {
  const leader = picture.nodes.find(({ id }) => id === picture.leader);
  const lacking = [
    ...(leader?.disk?.level === "short" ? [leader.id] : []),
    ...(leader?.disk?.refusedFor ?? []),
  ];
  const lines = picture.nodes
    .filter(isFull)
    .flatMap((node) => [fullLine(node), ...adviceForNode(picture, node, lacking.length > 0)]);
  return lacking.length === 0
    ? lines
    : [
        ...lines,
        `WRITES ARE REFUSED until there is room on ${lacking.join(", ")}. Reads, DELETE, DROP, TRUNCATE and VACUUM still work.`,
        `  Enlarge the disks, or drop or truncate a table. This lists the largest in "quorate psql": ${largestTables}`,
      ];
}

/** The early warning. */
export function lowDisks({ nodes }: ClusterPicture): string[] {
  return nodes.flatMap((node) => {
    const { id, disk } = node;
    if (disk === undefined || disk.level === "ok" || isFull(node)) {
      return [];
    }
    const when = disk.lacksInodes ? "before they run out" : `below ${formatBytes(disk.minFreeBytes)}`;
    const writes = /\/pg_tblspc\/\d+$/.test(disk.directory)
      ? "Writes to this tablespace are"
      : "Writes will be";
    const refusal = disk.minFreeBytes === 0 ? "" : ` ${writes} refused ${when}.`;
    return `DISK LOW: ${id} has ${whatIsLeft(disk)}.${refusal} Remove data, or enlarge the disk.`;
  });
}
