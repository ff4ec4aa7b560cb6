/** What the node's own Postgres knows about bad pages. */
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { BadPage } from "@quorate/consensus";

const session = { options: ownSession, statementTimeoutMs: 5_000, applicationName: "quorate backup" };

/** For an index or a TOAST table, this finds the table that it belongs to. */
const tableSql = `with found as (select pg_filenode_relation($1, $2)::oid as id),
  heap as (select coalesce((select indrelid from pg_index where indexrelid = id), id) as id from found)
  select coalesce((select oid from pg_class where reltoastrelid = id), id)::regclass::text as name from heap`;

/** Users choose names, and these are printed on terminals. */
const printable = (name: unknown): string | null =>
  typeof name === "string" ? name.replace(/\p{Cc}/gu, "?") : null;

/** A name is null if it can't be looked up now, because the catalog itself may be damaged. */
export async function namesOf(
  server: LocalServer,
  file: string,
): Promise<Pick<BadPage, "database" | "table">> {
  const parts = file.split("/");
  const tablespace = parts[0] === "pg_tblspc" ? String(parts[1]) : parts[0] === "global" ? "1664" : "1663";
  const ask = async (sql: string, values: string[], database = "postgres"): Promise<string | undefined> => {
    const [row] = await localQuery(server, sql, { ...session, values, database }).catch(() => []);
    return typeof row?.["name"] === "string" ? row["name"] : undefined;
  };
  const isShared = parts[0] === "global";
  const database = isShared
    ? undefined
    : await ask("select datname::text as name from pg_database where oid = $1", [String(parts.at(-2))]);
  const values = [tablespace, String(Number.parseInt(String(parts.at(-1)), 10))];
  const table = isShared || database !== undefined ? await ask(tableSql, values, database) : undefined;
  return { database: printable(database), table: printable(table) };
}

/** Returns when a read last failed its checksum, or null. No user can fake this, and no setting of the log hides it. */
export async function lastChecksumFailure(server: LocalServer): Promise<string | null> {
  const sql = "select extract(epoch from max(checksum_last_failure))::text as at from pg_stat_database";
  const [row] = await localQuery(server, sql, session);
  return typeof row?.["at"] === "string" ? row["at"] : null;
}
