/** Works out from the servers' locks who waits for whom. Pure. */
import type { LockReport } from "@quorate/proto/inspection.ts";
import type { Lock } from "./live-types.ts";
import type { Server } from "./snapshot.ts";

/** A process, or a prepared transaction. */
export type Owner = { readonly server: Server } & Pick<LockReport, "pid" | "gid">;

export type Wait = {
  readonly waiter: Owner;
  readonly holder: Owner;
  readonly waitMs: number;
  readonly wanted: Lock;
  /** Null: the holder only stands before it in the queue. */
  readonly held: Lock | null;
};

export const ownerKey = ({ server, pid, gid }: Owner): string =>
  JSON.stringify([server.shard, server.node, pid, gid]);

const modes = [
  "AccessShareLock",
  "RowShareLock",
  "RowExclusiveLock",
  "ShareUpdateExclusiveLock",
  "ShareLock",
  "ShareRowExclusiveLock",
  "ExclusiveLock",
  "AccessExclusiveLock",
];

/** PostgreSQL's table of conflicting lock modes, with rows and columns in the order of `modes`. */
const conflicts = [
  ".......X",
  "......XX",
  "....XXXX",
  "...XXXXX",
  "..XX.XXX",
  "..XXXXXX",
  ".XXXXXXX",
  "XXXXXXXX",
];

const conflict = (one: LockReport, other: LockReport): boolean =>
  one.pid !== other.pid && conflicts[modes.indexOf(one.mode)]?.[modes.indexOf(other.mode)] === "X";

/** The key of an advisory lock is a client's value, so it isn't shown. `row`: the waiter's lock on a row, if it has one. */
function objectOf({ type, relation }: LockReport, row: LockReport | undefined): string {
  switch (type) {
    case "relation":
      return `table ${relation}`;
    case "tuple":
      return `a row of ${relation}`;
    case "transactionid":
      return row === undefined ? "a row or unique key" : `a row of ${row.relation}`;
    case "virtualxid":
      return "an open transaction";
    case "advisory":
      return "an advisory lock";
    case "object":
      return "a database object";
    default:
      return relation === null ? `a lock of type ${type}` : `a lock of type ${type} on ${relation}`;
  }
}

/** A follower's replay holds the exclusive locks of the leader's transactions, and only the leader can end those. */
function ownerOf(server: Server, lock: LockReport, servers: readonly Server[]): Owner {
  const isReplay =
    server.inRecovery && server.backends.some(({ pid, type }) => pid === lock.pid && type === "startup");
  const leader = isReplay
    ? servers.find((each) => each.shard === server.shard && !each.inRecovery)
    : undefined;
  const origin = leader?.locks.find(
    ({ tag, mode, granted }) => granted && tag === lock.tag && mode === lock.mode,
  );
  return leader === undefined || origin === undefined || !lock.granted
    ? { server, pid: lock.pid, gid: lock.gid }
    : { server: leader, pid: origin.pid, gid: origin.gid };
}

export function waitsOf(servers: readonly Server[]): Wait[] {
  return servers.flatMap((server) => {
    const rows = new Map(server.locks.filter(({ type }) => type === "tuple").map((each) => [each.pid, each]));
    return [...Map.groupBy(server.locks, ({ tag }) => tag).values()].flatMap((locks) => {
      const granted = locks.filter((each) => each.granted);
      const queue = locks.filter((each) => !each.granted).sort((a, b) => b.waitMs - a.waitMs);
      return queue.flatMap((lock, at) => {
        const holders = granted.filter((each) => conflict(lock, each));
        const ahead =
          holders.length > 0 ? undefined : queue.slice(0, at).find((each) => conflict(lock, each));
        const object = objectOf(lock, rows.get(lock.pid));
        const wanted: Lock = { shard: server.shard, node: server.node, mode: lock.mode, object };
        return (ahead === undefined ? holders : [ahead]).map((holder) => ({
          waiter: { server, pid: lock.pid, gid: lock.gid },
          holder: ownerOf(server, holder, servers),
          waitMs: lock.waitMs,
          wanted,
          held: holder.granted ? { ...wanted, mode: holder.mode } : null,
        }));
      });
    });
  });
}
