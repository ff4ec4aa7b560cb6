/** The old server's schema, as steps that each run in one transaction. pg_dump reads it, and pg_restore writes the SQL. */
import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import type { ImportWish } from "@quorate/config/import-wish.ts";
import pg from "pg";
import { column, isCopied, ownPrefix, relations } from "./catalog.ts";
import { heirOfPostgres } from "./role-plan.ts";
import { libpqEnvironment, wishAt } from "./source.ts";

export type SchemaStep = { readonly isBeforeCopy: boolean; readonly title: string; readonly sql: string };

/** A line of `pg_restore --list`. `object`: the oids of its catalog and of its row. */
type Item = { readonly line: string; readonly object: string; readonly title: string };

/** A transaction has room for only so many locks. */
const mostItemsInStep = 100;
/** Event triggers would run in our superuser's sessions. Rights on the catalog reach beyond the database. */
const isLeftOut = /^(EVENT TRIGGER |COMMENT - EVENT TRIGGER |ACL pg_catalog )/;

/** Where pg_restore names a role. Each pattern ends in front of the name. */
const beforePostgres = [
  /^ALTER .* OWNER TO (?=postgres;$)/,
  /^(?:GRANT|REVOKE|ALTER DEFAULT PRIVILEGES) .* (?:TO|FROM) (?=postgres(?: WITH GRANT OPTION)?;$)/,
  /^(?:ALTER DEFAULT PRIVILEGES FOR ROLE|SET SESSION AUTHORIZATION|CREATE USER MAPPING FOR) (?=postgres[ ;])/,
  /^CREATE POLICY .*? TO (?:\S+, )*(?=postgres[ ,;])/,
].map(({ source }) => new RegExp(`(${source})postgres`, "gm"));

const withHeir = (script: string, heir: string): string =>
  beforePostgres.reduce(
    (sql, pattern) => sql.replace(pattern, (_, start) => start + pg.escapeIdentifier(heir)),
    script,
  );

/** 17.12 keeps a version of each column among its options. The pg_dump of 18.6 takes it for one that can be set. */
export const withoutColumnVersions = (script: string): string =>
  script.replace(/^(ALTER .* ALTER COLUMN .* SET )\((.*\bpg_attver=\d+.*)\);$/gm, (_, start, all: string) => {
    const rest = all.split(", ").filter((option) => !option.startsWith("pg_attver="));
    return rest.length === 0 ? "" : `${start}(${rest.join(", ")});`;
  });

/** Streams find rows by these indexes, so they come before the copy. */
const keysSql = `
  select coalesce('pg_constraint'::regclass::oid || ' ' || k.oid, 'pg_class'::regclass::oid || ' ' || i.indexrelid)
  from ${relations} c join pg_index i on i.indrelid = c.oid
  left join pg_constraint k on k.conindid = i.indexrelid and k.contype in ('p', 'u')
  where ${isCopied} and (i.indisprimary or i.indisreplident)`;

/** What takes time gets a step of its own. All else is done in few steps, because each costs a start of pg_restore. */
const slowSql = `
  with c as (select oid, relkind from ${relations} c
    where relkind in ('p', 'm') or relkind = 'r' and pg_relation_size(oid) > 1e6)
  select 'pg_class'::regclass::oid || ' ' || indexrelid from c join pg_index on indrelid = c.oid
  union all select 'pg_constraint'::regclass::oid || ' ' || k.oid from c join pg_constraint k on conrelid = c.oid
  union all select '0 ' || oid from c where relkind = 'm'`;

function itemsOf(list: string): Item[] {
  return [...list.matchAll(/^\d+; (\d+ \d+) (.*)$/gm)]
    .map(([line, object = "", title = ""]) => ({ line, object, title }))
    .filter(({ title }) => !isLeftOut.test(title));
}

function grouped(items: readonly Item[], standsAlone: (item: Item) => boolean): Item[][] {
  const groups: Item[][] = [];
  for (const item of items) {
    const last = groups.at(-1);
    if (last === undefined || last.length >= mostItemsInStep || standsAlone(item) || last.some(standsAlone)) {
      groups.push([item]);
    } else {
      last.push(item);
    }
  }
  return groups;
}

/** `session` is in a REPEATABLE READ transaction, and the steps make what it sees. */
export async function schemaSteps(
  session: pg.Client,
  wish: ImportWish,
  binDir: string,
  signal: AbortSignal,
): Promise<SchemaStep[]> {
  const directory = await mkdtemp(path.join(tmpdir(), "quorate-import-"));
  const [dump, list] = [path.join(directory, "schema"), path.join(directory, "list")];
  const options = { signal, cwd: directory };
  const restore = async (...args: string[]): Promise<string> =>
    (await run(path.join(binDir, "pg_restore"), [...args, dump], options)).stdout;
  const key = randomBytes(16).toString("hex");
  const stepOf = async (items: readonly Item[], isBeforeCopy: boolean): Promise<SchemaStep> => {
    await writeFile(list, items.map(({ line }) => `${line}\n`).join(""));
    const script = await restore(
      `--use-list=${list}`,
      `--restrict-key=${key}`,
      "--no-tablespaces",
      "--file=-",
    );
    const sql = withoutColumnVersions(script)
      .replace(`\\restrict ${key}`, "")
      .replace(`\\unrestrict ${key}`, "");
    return {
      isBeforeCopy,
      title: items[0]?.title ?? "",
      sql: wish.upgradeOf ? sql : withHeir(sql, heirOfPostgres(wish.database)),
    };
  };
  try {
    const [snapshot] = await column(session, "select pg_export_snapshot()");
    const args = [
      ...[`--snapshot=${snapshot}`, "--section=pre-data", "--section=post-data", "--lock-wait-timeout=10s"],
      ...["--no-publications", "--no-subscriptions", "--no-security-labels", "--no-large-objects"],
      ...[
        `--exclude-schema=${ownPrefix}*`,
        "--exclude-extension=quorate*",
        "--no-password",
        "--encoding=UTF8",
      ],
      ...(wish.upgradeOf ? ["--exclude-schema=quorate"] : []),
      ...["--format=custom", `--file=${dump}`],
    ];
    await run(path.join(binDir, "pg_dump"), args, {
      ...options,
      env: await libpqEnvironment(wishAt(wish, session), directory),
    });
    const keys = new Set(await column(session, keysSql));
    const slow = new Set(await column(session, slowSql));
    const early = itemsOf(await restore("--list", "--section=pre-data"));
    const late = itemsOf(await restore("--list", "--section=post-data"));
    const steps: SchemaStep[] = [];
    for (const items of grouped([...early, ...late.filter(({ object }) => keys.has(object))], () => false)) {
      steps.push(await stepOf(items, true));
    }
    const rest = late.filter(({ object }) => !keys.has(object));
    for (const items of grouped(rest, ({ object }) => slow.has(object))) {
      steps.push(await stepOf(items, false));
    }
    return steps;
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}
