/** What `status` says about disks that hang, and about a leader whose disk is much slower than the others. Pure. */
import { hasBusierDisk, hasMuchSlowerDisk } from "@quorate/consensus/disk-speed.ts";
import type { ClusterPicture } from "./cluster-status.ts";

export function slowDiskLines({ leader, nodes, ruleset }: ClusterPicture): string[] {
  const own = nodes.find(({ id }) => id === leader);
  const faster = nodes.filter((node) => own !== undefined && node.streaming && hasMuchSlowerDisk(own, node));
  if (own === undefined || faster.length === 0) {
    return [];
  }
  const next = faster.find(({ id }) => ruleset?.leaders[id] !== undefined);
  if (faster.some((node) => hasBusierDisk(own, node))) {
    return [
      "",
      `BUSY DISK: a flush takes ${own.delays?.flushMs} ms on the leader ${own.id}, and every commit waits for that. Its PostgreSQL reads and writes ${own.delays?.ioMegabytesPerSecond} MB per second.`,
      "  The leader isn't replaced, because that load would move with it. Look for large sorts, scans or index builds in pg_stat_activity.",
      `  If that load is usual, the disk itself may be failing. Then check it${next === undefined ? "" : `, and run "quorate switchover --to ${next.id}"`}.`,
    ];
  }
  return [
    "",
    `SLOW DISK: a flush takes ${own.delays?.flushMs} ms on the leader ${own.id}, and every commit waits for that. It is much faster on ${faster.map(({ id }) => id).join(", ")}.`,
    next === undefined
      ? "  No such node may lead under the policy. Check the leader's disk."
      : `  Check the leader's disk. To move the leadership now, run "quorate switchover --to ${next.id}".`,
  ];
}

export function hangingDiskLines({ nodes }: ClusterPicture): string[] {
  return nodes.flatMap(({ id, diskStuckMs }) =>
    diskStuckMs === undefined
      ? []
      : `DISK HANGS: a write on ${id} has been waiting for ${Math.round(diskStuckMs / 1_000)} s. Check its volume and the kernel's log ("dmesg"). The node continues by itself when the disk answers.`,
  );
}

/** A sidecar that waits for its disk can't say so, and from outside it looks like one that was paused. */
export function hangingSidecarLines({ nodes }: ClusterPicture): string[] {
  const names = nodes.flatMap(({ id, sidecarHangs }) => (sidecarHangs === true ? [id] : [])).join(", ");
  return names === ""
    ? []
    : [
        "",
        `SIDECAR HANGS on ${names}: its port accepts connections, but the process doesn't answer. Its disk may hang, or the process is paused or short of memory or processors.`,
        `  Run "ps -eo stat,pid,args" there. The state D means that a process waits for a disk: then check the volume and the kernel's log ("dmesg"). The state T means that it is paused.`,
      ];
}
