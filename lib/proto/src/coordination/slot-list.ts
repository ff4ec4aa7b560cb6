/** Asks one Postgres for its replication slots: a sidecar its own, and the command line a leader of any release. */
import { type LocalServer, localQuery } from "@quorate/common/postgres/local-sql.ts";
import type { SlotReport } from "@quorate/consensus";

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
