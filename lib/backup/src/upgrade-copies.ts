/**
 * In a major upgrade, each shard of the cluster that doesn't serve gets its changes by its own stream. A transaction may be
 * on one and not yet on another. So that cluster makes no common restore point, and no restore cuts its logs in that time.
 */
import type pg from "pg";
import { backupErrors } from "./error-codes.ts";

const stateSql = `select s.switched::text, (
    select c.oid::regclass::text from pg_namespace n join pg_roles r on r.oid = nspowner join pg_class c on relnamespace = n.oid
    where nspname ^@ 'quorate_import_' and rolsuper and relname = 'gate' limit 1) as gate
  from quorate.shard s`;

/** A text that differs between two points if the other cluster has served between them. `sessions`: home's. */
export async function readSwitches(
  sessions: readonly { readonly database: string; readonly client: pg.Client }[],
): Promise<string> {
  const switches: string[] = [];
  for (const { database, client } of sessions) {
    const [{ switched = null, gate = null } = {}] = (await client.query(stateSql)).rows;
    if (gate !== null && (await client.query(`select from ${gate} where not is_open`)).rowCount !== 0) {
      throw backupErrors.error("no_restore_point", `the other cluster of a major upgrade serves ${database}`);
    }
    switches.push(...(switched === null ? [] : [`${database} ${switched}`]));
  }
  return switches.sort().join();
}
