/**
 * The copy of each bundle in the database "postgres". Replication and backups carry it like any other table, so a
 * restore needs nothing but the repository.
 */
import { type BundleStore, forEachPiece } from "./store.ts";

/** Runs a statement as the superuser, in the database "postgres". */
export type Query = (sql: string) => Promise<Record<string, unknown>[]>;

export const bundlesTable = "quorate_cluster.bundles";

/**
 * Row security keeps pg_read_all_data and pg_write_all_data out, and the check also a writer with BYPASSRLS. A reader
 * compares the bytes with the checksum in the cluster's settings, so a changed row is never used.
 */
const createSql = `do $$ begin if to_regclass('${bundlesTable}') is null then
  create schema if not exists quorate_cluster;
  create table ${bundlesTable} (sha256 text check (current_user = 'postgres'), start bigint,
    total_bytes bigint not null, data bytea storage external not null, primary key (sha256, start));
  alter table ${bundlesTable} enable row level security;
end if; end $$`;

async function hasTable(query: Query): Promise<boolean> {
  return (await query(`select where to_regclass('${bundlesTable}') is not null`)).length > 0;
}

/** Returns the checksums of the bundles that have all their rows. */
export async function bundlesInRows(query: Query): Promise<string[]> {
  const sql = `select sha256 from ${bundlesTable} group by 1 having sum(length(data)) = max(total_bytes)`;
  return (await hasTable(query)) ? (await query(sql)).map(({ sha256 }) => String(sha256)) : [];
}

/** Copies a bundle from the rows into a node's files. Returns false if the rows don't have it. */
export async function takeFromRows(query: Query, store: BundleStore, sha256: string): Promise<boolean> {
  if (!(await bundlesInRows(query)).includes(sha256)) {
    return false;
  }
  await store.receive(sha256, async (start) => {
    const [row] = await query(
      `select data, total_bytes from ${bundlesTable} where sha256 = '${sha256}' and start = ${start}`,
    );
    if (row === undefined) {
      throw new Error(`${bundlesTable} lacks a part of the bundle ${sha256}`);
    }
    return { data: row["data"] as Buffer, totalBytes: Number(row["total_bytes"]) };
  });
  return true;
}

/** Each piece is a transaction of its own. `write` is like `Query`, with the values of parameters. */
export async function putIntoRows(
  write: (sql: string, values?: readonly string[]) => Promise<unknown>,
  store: BundleStore,
  sha256: string,
): Promise<void> {
  await write(createSql);
  await write(`delete from ${bundlesTable} where sha256 = $1`, [sha256]);
  await forEachPiece(
    (start) => store.read(sha256, start),
    ({ data, totalBytes }, start) =>
      write(`insert into ${bundlesTable} values ($1, $2, $3, decode($4, 'base64'))`, [
        sha256,
        String(start),
        String(totalBytes),
        data.toString("base64"),
      ]),
  );
}

export async function removeOtherRows(query: Query, kept: readonly string[]): Promise<void> {
  if (await hasTable(query)) {
    await query(`delete from ${bundlesTable} where sha256 <> all ('{${kept.join()}}')`);
  }
}
