/**
 * A standby that has just started accepts no session until it has a snapshot of the leader's running transactions. It
 * gets none while one of them has written in more than 64 subtransactions. Only the leader knows which one that is.
 */
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";
import { describeSession, timeOf } from "../history/warnings.ts";
import type { Facts, Failure } from "./probe.ts";
import { openSession, superuserConfig } from "./sessions.ts";

type Overflowed = ReplyOf<"overflowedTransactions">;

const askTimeoutMs = 3_000;

const overflowedSql = `select a.pid, coalesce(usename, '') as "user", coalesce(datname, '') as database,
    coalesce(application_name, '') as application, backend_xid::text as xid,
    floor(1000 * extract(epoch from xact_start))::float8 as "beganMs"
  from pg_stat_get_backend_idset() id join pg_stat_activity a on a.pid = pg_stat_get_backend_pid(id),
    pg_stat_get_backend_subxact(id)
  where subxact_overflowed and backend_xid is not null and xact_start is not null order by xact_start limit 10`;

/** Runs on the leader. The oldest transaction comes first. */
export async function readOverflowed(node: Pick<Facts, "config" | "paths">): Promise<Overflowed> {
  const { sql, end } = openSession(superuserConfig(node));
  return await sql<Overflowed[number]>(overflowedSql).finally(end);
}

/** Adds the leader's answer to a follower's refusal. `found` is undefined if the leader couldn't be asked. Pure. */
export function withCause(refusal: Failure, leader: string, found: Overflowed | undefined): Failure {
  const [oldest, ...others] = found ?? [];
  const wait = "Restarting this node doesn't help. Take no other node down meanwhile.";
  if (oldest === undefined) {
    const mend =
      found === undefined
        ? `${leader} couldn't be asked for a transaction that causes this.`
        : `No session on ${leader} has such a transaction now, so this should end soon after the next write or checkpoint. If it doesn't, look for a prepared transaction with "quorate vacuum".`;
    return { ...refusal, mend: `${mend} Take no other node down meanwhile.` };
  }
  const more = others.length === 0 ? "" : `, and ${others.length} more`;
  // A pooled process changes its client, so the command names the transaction and not the process.
  const end = `select pg_terminate_backend(pid) from pg_stat_activity where backend_xid = '${oldest.xid}'`;
  return {
    ...refusal,
    reason: `${refusal.reason.replace(/\.$/, "")}. The cause is a transaction on ${leader}, open since ${timeOf(oldest.beganMs)} in ${describeSession(oldest)}${more}`,
    mend: `Wait until that transaction ends, or roll it back with: quorate psql --superuser --node ${leader} -- -c "${end}". ${wait}`,
  };
}

/** PostgreSQL 17 has no message of its own for this state, so the leader is asked whatever the message is. */
export async function explainRefusal({ status }: Facts, refusal: Failure): Promise<Failure> {
  const leader = peerAddresses(status.ruleset?.text).find(({ id }) => id === status.leader);
  if (leader === undefined) {
    return refusal;
  }
  const found = await manage(leader.grpc, "overflowedTransactions", {}, askTimeoutMs).catch(() => undefined);
  return withCause(refusal, leader.id, found);
}
