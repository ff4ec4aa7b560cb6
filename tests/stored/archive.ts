/** The stopped clusters that the releases have made, each with its backups (docs/internals/formats.md). */
import { withClient } from "@quorate/lab/checkers/contents.ts";

/** Each version of a file stays in git, so an archive never changes. A new format gets one of its own. */
export const archives: Readonly<Record<number, string>> = {
  1: "formats-1-to-5.tar.zst",
  2: "formats-1-to-5.tar.zst",
  3: "formats-1-to-5.tar.zst",
  4: "formats-1-to-5.tar.zst",
  5: "formats-1-to-5.tar.zst",
};

/** zstd finds repetitions up to 2^30 bytes apart, and needs so much memory to unpack them. */
export const windowLog = 30;

export type Stored = { readonly format: number; readonly isSharded: boolean };

export const nameOf = ({ format, isSharded }: Stored): string =>
  `format-${format}${isSharded ? "-sharded" : ""}`;

/** Configuration files in the archives name this directory. */
export const madeIn = "/tmp/quorate-stored";

export const portsEach = 120;

/**
 * A cluster's ports are in its WAL and in files with checksums, so they can't be changed afterwards. They lie below
 * those that other tests get from freePortRange().
 */
export const basePortOf = ({ format, isSharded }: Stored): number =>
  7_100 + portsEach * (2 * (format - 1) + Number(isSharded));

export const reader = { name: "reader", password: "a stored password" } as const;

/** In a cluster's directory: what its own release has answered to rowsAt(). */
export const rowsFile = "rows.json";

/** By table: its rows as text, sorted. */
export type Rows = Record<string, string[]>;

export function rowsAt(url: string): Promise<Rows> {
  return withClient(url, async (client) => {
    await client.query("set timezone = 'UTC'");
    const tables = await client.query("select tablename from pg_tables where schemaname = 'public'");
    const all: Rows = {};
    for (const { tablename } of tables.rows) {
      const { rows } = await client.query({
        text: `select * from ${tablename}`,
        types: { getTypeParser: () => String },
      });
      all[tablename] = rows.map((row) => JSON.stringify(row)).sort();
    }
    return all;
  });
}
