/** A side's schema: as steps that each run in one transaction, or to be compared. pg_dump reads it, and pg_restore writes the SQL. */
import { randomBytes } from "node:crypto";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import type pg from "pg";
import type { Server } from "../server.ts";
import { column, isCopied, ownPrefix, relations } from "./catalog.ts";
import { type Definitions, definitionsIn, type Failures } from "./definitions.ts";
import { readDanglingTitles, readExclusions } from "./left-out.ts";
import { heirOfPostgres } from "./role-plan.ts";
import type { Import } from "./sides.ts";
import { libpqEnvironment, ownEnvironment, specAt } from "./source.ts";

export type SchemaStep = { readonly isBeforeCopy: boolean; readonly title: string; readonly sql: string };

/** `exclusions`: more options of pg_dump. */
type DumpOptions = { readonly snapshot?: string | undefined; readonly exclusions?: readonly string[] };

/** A line of `pg_restore --list`. `object`: the oids of its catalog and of its row. */
type Item = { readonly line: string; readonly object: string; readonly title: string };

/** A transaction has room for only so many locks. */
const maxItemsInStep = 100;
/** Event triggers would run in our superuser's sessions. Rights on the catalog reach beyond the database. */
const neverImported = new RegExp(
  `^(EVENT TRIGGER |COMMENT - EVENT TRIGGER |ACL pg_catalog |TRIGGER .* ${ownPrefix}\\w+ )`,
);

/** Where pg_restore names a role. Each pattern ends in front of the name. */
const beforePostgres = [
  /^ALTER .* OWNER TO (?=postgres;$)/,
  /^(?:GRANT|REVOKE|ALTER DEFAULT PRIVILEGES) .* (?:TO|FROM) (?=postgres(?: WITH GRANT OPTION)?;$)/,
  /^(?:ALTER DEFAULT PRIVILEGES FOR ROLE|SET SESSION AUTHORIZATION|CREATE USER MAPPING FOR) (?=postgres[ ;])/,
  /^CREATE POLICY .*? TO (?:\S+, )*(?=postgres[ ,;])/,
].map(({ source }) => new RegExp(`(${source})postgres`, "gm"));

/** `heir`: as pg_dump would write it. */
const withHeir = (script: string, heir: string): string =>
  beforePostgres.reduce((sql, pattern) => sql.replace(pattern, (_, start) => start + heir), script);

/** Begins the titles of the first steps after the copy has begun: the keys of large tables. */
export const keyTitle = "the key ";

/** Streams find rows by these indexes, so they come before any change. */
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

function grouped(items: readonly Item[], standsAlone: (item: Item) => boolean): Item[][] {
  const groups: Item[][] = [];
  for (const item of items) {
    const last = groups.at(-1);
    if (last === undefined || last.length >= maxItemsInStep || standsAlone(item) || last.some(standsAlone)) {
      groups.push([item]);
    } else {
      last.push(item);
    }
  }
  return groups;
}

/** An archive in a private directory, until it is disposed of. */
export class Dump implements AsyncDisposable {
  readonly #binDir: string;
  readonly #directory: string;
  readonly #signal: AbortSignal;
  #danglingTitles: readonly string[] = [];
  /** Undefined: postgres stays postgres. */
  #heir: string | undefined;

  private constructor(binDir: string, directory: string, signal: AbortSignal) {
    this.#binDir = binDir;
    this.#directory = directory;
    this.#signal = signal;
  }

  /** `session` is on `server`. On our side postgres becomes its heir, too: whoever repeats a change here is postgres. */
  static async of(
    it: Import,
    server: Server,
    session: pg.Client,
    signal: AbortSignal,
    { snapshot, exclusions = [] }: DumpOptions = {},
  ): Promise<Dump> {
    const { spec } = it;
    const directory = await mkdtemp(path.join(tmpdir(), "quorate-import-"));
    const dump = new Dump(it.binDir, directory, signal);
    try {
      const leavesOut = !server.isOurs && spec.leftOut !== undefined;
      dump.#danglingTitles = leavesOut ? await readDanglingTitles(session) : [];
      if (spec.upgradeOf === undefined) {
        [dump.#heir] = await column(session, "select quote_ident($1)", [heirOfPostgres(spec.database)]);
      }
      const args = [
        // Only the sections say which materialized views are filled. They need the right to read all sequences.
        ...(snapshot === undefined
          ? ["--schema-only"]
          : [`--snapshot=${snapshot}`, "--section=pre-data", "--section=post-data"]),
        "--lock-wait-timeout=10s",
        ...["--no-publications", "--no-subscriptions", "--no-security-labels", "--no-large-objects"],
        ...[`--exclude-schema=${ownPrefix}*`, "--exclude-extension=quorate*"],
        ...(server.isOurs ? ["--exclude-schema=quorate"] : []),
        ...(leavesOut ? await readExclusions(session) : []),
        ...exclusions,
        ...["--no-password", "--encoding=UTF8", "--format=custom", "--file=archive"],
      ];
      const env =
        server === it.old.server
          ? await libpqEnvironment(specAt(spec, session), directory)
          : await ownEnvironment(server);
      await run(path.join(it.binDir, "pg_dump"), args, { signal, cwd: directory, env });
      return dump;
    } catch (error) {
      await dump[Symbol.asyncDispose]();
      throw error;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return rm(this.#directory, { recursive: true, force: true });
  }

  async #restore(...args: string[]): Promise<string> {
    const options = { signal: this.#signal, cwd: this.#directory };
    await run(path.join(this.#binDir, "pg_restore"), [...args, "--file=output", "archive"], options);
    return readFile(path.join(this.#directory, "output"), "utf8");
  }

  #isLeftOut(title: string): boolean {
    return neverImported.test(title) || this.#danglingTitles.some((start) => title.startsWith(start));
  }

  async #items(...args: string[]): Promise<Item[]> {
    return [...(await this.#restore("--list", ...args)).matchAll(/^\d+; (\d+ \d+) (.*)$/gm)]
      .map(([line, object = "", title = ""]) => ({ line, object, title }))
      .filter(({ title }) => !this.#isLeftOut(title));
  }

  /** Without `items`, of all. */
  async #script(items?: readonly Item[]): Promise<string> {
    const key = randomBytes(16).toString("hex");
    if (items !== undefined) {
      await writeFile(path.join(this.#directory, "list"), items.map(({ line }) => `${line}\n`).join(""));
    }
    const script = await this.#restore(
      ...(items ? ["--use-list=list"] : []),
      `--restrict-key=${key}`,
      "--no-tablespaces",
    );
    const sql = script.replace(`\\restrict ${key}`, "").replace(`\\unrestrict ${key}`, "");
    return this.#heir === undefined ? sql : withHeir(sql, this.#heir);
  }

  async definitions(): Promise<Definitions> {
    return definitionsIn(await this.#script(), (title) => this.#isLeftOut(title));
  }

  /**
   * Of a dump without a snapshot, which computes nothing. Makes all definitions that can be made: pg_cron, for one, can be
   * in only one database. `make` runs a script in a transaction, and returns why that was refused.
   */
  async restore(make: (sql: string) => Promise<string | undefined>): Promise<Failures> {
    const failures = new Map<string, string>();
    const attempt = async (items: readonly Item[]): Promise<void> => {
      const sql = await this.#script(items);
      const why = await make(sql);
      if (why !== undefined && items.length > 1) {
        const half = Math.ceil(items.length / 2);
        await attempt(items.slice(0, half));
        await attempt(items.slice(half));
      } else if (why !== undefined) {
        Object.keys(definitionsIn(sql, () => false)).forEach((name) => void failures.set(name, why));
      }
    };
    for (const group of grouped(await this.#items(), () => false)) {
      await attempt(group);
    }
    return failures;
  }

  /** `session` has the dump's snapshot. */
  async steps(session: pg.Client): Promise<SchemaStep[]> {
    const keys = new Set(await column(session, keysSql));
    const slow = new Set(await column(session, slowSql));
    const early = await this.#items("--section=pre-data");
    const late = await this.#items("--section=post-data");
    const isKey = ({ object }: Item): boolean => keys.has(object);
    const isSlow = ({ object }: Item): boolean => slow.has(object);
    const before = grouped([...early, ...late.filter((item) => isKey(item) && !isSlow(item))], () => false);
    const slowKeys = late
      .filter((item) => isKey(item) && isSlow(item))
      .map((item) => [{ ...item, title: keyTitle + item.title }]);
    const after = grouped(
      late.filter((item) => !isKey(item)),
      isSlow,
    );
    const steps: SchemaStep[] = [];
    for (const [at, items] of [...before, ...slowKeys, ...after].entries()) {
      steps.push({
        isBeforeCopy: at < before.length,
        title: items[0]?.title ?? "",
        sql: await this.#script(items),
      });
    }
    return steps;
  }
}
