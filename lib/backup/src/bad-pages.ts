/** Which files and tables a backup has found damaged. */

import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import type { BadFile } from "./backup-notes.ts";
import type { Backup } from "./repository-info.ts";

/** They go into the repository's list of backups, and into every status. */
const maxFiles = 20;
const maxPages = 32;
const maxShown = 3;
const notingMs = 120_000;
const lookupTimeoutMs = 5_000;
const [defaultTablespace, globalTablespace] = ["1663", "1664"];

const warning =
  /(?:invalid page checksums? found|page misalignment) in file .*\/((?:base\/\d+|global|pg_tblspc\/\d+\/[^/]+\/\d+)\/[\w.]+)(?: at pages? ([\d, -]+)|:)/;

/** "2, 5-7" */
function pagesIn(text: string): number[] {
  const ranges = [...text.matchAll(/(\d+)(?:-(\d+))?/g)].slice(0, maxPages);
  const pages = ranges.flatMap(([, first, last = first]) =>
    Array.from(
      { length: Math.min(maxPages, Number(last) - Number(first) + 1) },
      (_, at) => Number(first) + at,
    ),
  );
  return pages.slice(0, maxPages);
}

/** Collects the pages of each damaged file from pgBackRest's log, which comes in arbitrary pieces. */
export class PageWarnings {
  readonly pages = new Map<string, number[]>();
  #rest = "";

  read(chunk: string): void {
    const lines = (this.#rest + chunk).split("\n");
    this.#rest = lines.pop() ?? "";
    for (const line of lines) {
      const [, path, pages = ""] = (line.includes("WARN") ? warning.exec(line) : null) ?? [];
      if (path !== undefined && this.pages.size < maxFiles) {
        this.pages.set(path, pagesIn(pages));
      }
    }
  }
}

const relationSql = `
  select c.oid::regclass::text || coalesce(' of ' || coalesce(i.indrelid, owner.oid)::regclass::text, '') as name
  from pg_class c
    left join pg_index i on i.indexrelid = c.oid
    left join pg_class owner on owner.reltoastrelid = c.oid
  where c.oid = pg_filenode_relation($1::oid, $2::oid)`;

async function namesOf(server: LocalServer, path: string): Promise<Pick<BadFile, "database" | "table">> {
  const [, tablespace, oid, filenode = "0"] =
    /^(?:global|(?:base|pg_tblspc\/(\d+)\/[^/]+)\/(\d+))\/(\d+)/.exec(path) ?? [];
  // The catalog may be what is damaged. The file's name is then all that is known.
  const ask = async (sql: string, values: string[], database = "postgres"): Promise<string | null> => {
    const options = { database, values, options: ownSession, statementTimeoutMs: lookupTimeoutMs };
    const [row] = await localQuery(server, sql, options).catch(() => []);
    return typeof row?.["name"] === "string" ? row["name"] : null;
  };
  if (oid === undefined) {
    return { database: null, table: await ask(relationSql, [globalTablespace, filenode]) };
  }
  const database = await ask("select datname::text as name from pg_database where oid = $1::oid", [oid]);
  const values = [tablespace ?? defaultTablespace, filenode];
  return { database, table: database === null ? null : await ask(relationSql, values, database) };
}

/** `server`: any node, because all have the same files. */
export async function nameBadFiles(
  server: LocalServer,
  paths: readonly string[],
  pages: ReadonlyMap<string, number[]>,
): Promise<BadFile[]> {
  const files: BadFile[] = [];
  for (const path of [...new Set([...pages.keys(), ...paths])].slice(0, maxFiles)) {
    files.push({ path, pages: pages.get(path) ?? [], ...(await namesOf(server, path)) });
  }
  return files;
}

/** The maker of a damaged backup notes the files afterwards, and needs the repository's lock for that. Pure. */
export function isBeingNoted(
  { damaged, broken, node, badFiles, stoppedAtMs }: Backup,
  nowMs: number,
): boolean {
  const lacksNote = damaged && broken === undefined && node !== undefined && badFiles === undefined;
  return lacksNote && nowMs < stoppedAtMs + notingMs && !isInFuture(stoppedAtMs, nowMs);
}

function describeFile({ path, pages, database, table }: BadFile): string {
  const shown = pages.slice(0, maxShown).join(", ") + (pages.length > maxShown ? ", ..." : "");
  const file = pages.length === 0 ? path : `${path}, page ${shown}`;
  const place = database === null ? "" : ` in database ${database}`;
  return `${table ?? "a file"}${place} (${file})`.replace(/\p{Cc}/gu, "?");
}

/** Why a backup isn't sound, to follow its label. Pure. */
export function describeDamage({
  node,
  badFiles = [],
  broken,
}: Pick<Backup, "node" | "badFiles"> & { readonly broken?: string | undefined }): string {
  if (broken !== undefined) {
    return `is broken in the repository: ${broken}`;
  }
  const more = badFiles.length > maxShown ? `, and ${badFiles.length - maxShown} or more other files` : "";
  const files = badFiles.slice(0, maxShown).map(describeFile).join(", ");
  return `has damaged pages${node === undefined ? "" : ` from ${node}`}${files === "" ? "" : `: ${files}${more}`}`;
}

/** Pure. */
export function damageFailure(backup: Backup) {
  const message = `backup ${backup.label} ${describeDamage(backup)}`;
  if (backup.broken !== undefined) {
    const todo =
      "unless that names another cause, check the disk of the repository; a new backup is made by itself";
    return { code: "verify_failed", message, todo } as const;
  }
  const todo =
    "it doesn't count, the sound backups stay, and the next one comes from another node if there is one; " +
    `check the disk of ${backup.node ?? "the node that made it"}, and see "Bad pages" in docs/recover.md for how it gets new data`;
  return { code: "backup_damaged", message, todo } as const;
}
