/**
 * Maps the tablespaces of a copy to new paths. pg_basebackup would use the source's paths, where data that was put
 * aside may have its own tablespaces.
 */
import { join } from "node:path";
import { readsWithoutProof } from "@quorate/common/postgres/local-sql.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { isNodesChoice, newTablespaces } from "./backup/tablespaces.ts";
import type { Peer } from "./conninfo.ts";
import { leaderClient } from "./slots/leader-client.ts";

/** `place` is the new directory, if one is needed. */
export type TablespaceMapping = { readonly place?: string; readonly args: readonly string[] };

const listSql = "select oid, pg_catalog.pg_tablespace_location(oid) as path from pg_catalog.pg_tablespace";

const askTimeoutMs = 5_000;

export async function mapTablespaces(
  config: SidecarConfig,
  root: string,
  from: Peer,
): Promise<TablespaceMapping> {
  const client = leaderClient(config, from, {
    database: "postgres",
    options: readsWithoutProof,
    query_timeout: askTimeoutMs,
  });
  // A copy needs no right to ask this. Without the answer, pg_basebackup refuses a directory that is in use.
  const all = await client
    .connect()
    .then(async () => (await client.query<{ oid: number; path: string }>(listSql)).rows)
    .catch(() => []);
  client.end().catch(() => undefined);
  const chosen = all.filter(({ path }) => isNodesChoice(path, root));
  if (chosen.length === 0) {
    return { args: [] };
  }
  const place = newTablespaces(root);
  const escaped = (path: string): string => path.replaceAll("=", "\\=");
  const args = chosen.map(
    ({ oid, path }) => `--tablespace-mapping=${escaped(path)}=${escaped(join(place, `pg_${oid}`))}`,
  );
  return { place, args };
}
