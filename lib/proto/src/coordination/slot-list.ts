/** Asks one Postgres for its replication slots, and waits until a follower has copies of them. */
import { hostPort, sleep } from "@quorate/common";
import { type LocalServer, localQuery } from "@quorate/common/postgres/local-sql.ts";
import {
  lostSlots,
  type NodeId,
  type SlotLoss,
  type SlotOfLeader,
  type SlotReport,
} from "@quorate/consensus";
import { manage } from "../management.ts";
import type { CohortSession } from "./cohort-session.ts";

const againMs = 250;

/**
 * PostgreSQL copies slots only from a server that has the physical slot that the copier names. Nothing streams
 * through this slot, and it reserves no WAL.
 */
export const copierSlot = "quorate_slotsync";

const slotsSql = `select slot_name::text as name, slot_type as kind, coalesce(database::text, '') as database, failover, copy,
    temporary, active and not copy as active, coalesce(invalidation_reason, '') as invalid,
    case when invalidation_reason is null then greatest(here - restart_lsn, 0) else 0 end::float8 as "walBytes",
    case when invalidation_reason is null then greatest(age(xmin), age(catalog_xmin), 0) else 0 end as "xidAge",
    case when copy then 0 else greatest(floor(extract(epoch from now() - inactive_since)), 0) end::float8 as "idleSeconds"
  from pg_replication_slots, pg_is_in_recovery() as follows,
    lateral (select synced and follows as copy,
      case when follows then pg_last_wal_replay_lsn() else pg_current_wal_lsn() end as here) as node
  where slot_name <> $1 order by 1`;

/** Lists all slots except the one for the slot sync worker. */
export async function listSlots(server: LocalServer, statementTimeoutMs: number): Promise<SlotReport[]> {
  const options = { values: [copierSlot], statementTimeoutMs, applicationName: "quorate slots" };
  return (await localQuery(server, slotsSql, options)) as SlotReport[];
}

/** PostgreSQL's copier may sleep for 30 s. This question to a follower's sidecar wakes it. */
export async function wakeCopier(address: string, name: string): Promise<void> {
  await manage(address, "lacksSlot", { name }, 1_000).catch(() => undefined);
}

/** Returns the slots that `to` still lacks after at most `waitMs`. No client is held meanwhile. */
export async function awaitCopies(
  session: CohortSession,
  slots: readonly SlotOfLeader[],
  to: NodeId,
  waitMs: number,
): Promise<SlotLoss[]> {
  const untilMs = performance.now() + waitMs;
  for (;;) {
    const next = session.status(to);
    const losses = lostSlots(slots, next ?? {});
    const awaited = losses.find(({ why }) => why === "not_copied");
    if (awaited === undefined || next === undefined || performance.now() >= untilMs) {
      return losses;
    }
    await wakeCopier(hostPort(next.host, next.grpcPort), awaited.name);
    await sleep(againMs);
  }
}
