/** Where a cluster uses the files of a bundle, and what that means for removing or updating it. */
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { BundleContents } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { leaderNode } from "../deployment/observe.ts";
import { withSocketIn } from "../deployment/superuser.ts";

/** `libraries` are those that its functions name. */
type Created = { readonly name: string; readonly version: string; readonly libraries?: readonly string[] };

export type Use =
  | ({ readonly kind: "extension"; readonly database: string } & Created)
  /** `by` is a phrase, such as "the replication slot orders". */
  | { readonly kind: "library"; readonly name: string; readonly by: string }
  /** Nobody can look into it. */
  | { readonly kind: "closed"; readonly database: string };

const databasesSql = `select datname as name, datallowconn as "isOpen" from pg_database
  where datname <> 'template0' and datconnlimit <> -2 order by 1`;

const extensionsSql = `select extname as name, extversion as version, array(
    select distinct probin from pg_depend join pg_proc p on (p.tableoid, p.oid) = (classid, objid)
    where (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e') and probin is not null) as libraries
  from pg_extension e order by 1`;

const functionsSql = `select probin as name, format('the function %s in the database %I', min(oid::regprocedure::text), current_database()) as by
  from pg_proc p where probin is not null and oid >= 16384
    and not exists (select from pg_depend where (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))
  group by probin`;

/** The settings of roles and databases. The cluster's own come from its record, where no bundle has added to them. */
const librariesSql = `select plugin::text as name, 'the replication slot ' || slot_name as by from pg_replication_slots where plugin is not null
  union select btrim(library, ' "'), 'the setting ' || split_part(each, '=', 1) || ' of a role or a database'
  from pg_db_role_setting, unnest(setconfig) each, string_to_table(split_part(each, '=', 2), ',') library
  where each ~ '^(session|local)_preload_libraries='`;

/** Returns all extensions and libraries that the shard's databases use, whether they come from a bundle or not. */
export async function usesIn(shard: Shard): Promise<Use[]> {
  return withSocketIn(shard, await leaderNode(shard), async (server) => {
    const ask = async <Row>(sql: string, database = "postgres"): Promise<Row[]> =>
      (await localQuery(server, sql, { database, options: ownSession, applicationName: "quorate" })) as Row[];
    const libraries = await ask<{ name: string; by: string }>(librariesSql);
    const uses: Use[] = [];
    for (const { name: database, isOpen } of await ask<{ name: string; isOpen: boolean }>(databasesSql)) {
      if (!isOpen) {
        uses.push({ kind: "closed", database });
        continue;
      }
      const extensions = await ask<Created>(extensionsSql, database);
      uses.push(...extensions.map((each) => ({ kind: "extension" as const, database, ...each })));
      libraries.push(...(await ask<{ name: string; by: string }>(functionsSql, database)));
    }
    return [...uses, ...libraries.map((each) => ({ kind: "library" as const, ...each }))];
  });
}

/** The libraries that the cluster's settings preload. Pure. */
export function usesBySettings(settings: Readonly<Record<string, unknown>>): Use[] {
  return ["shared", "session", "local"].flatMap((kind) =>
    String(settings[`${kind}_preload_libraries`] ?? "")
      .split(",")
      .map((name) => name.replace(/^[\s"]+|[\s"]+$/g, ""))
      .map((name): Use => ({ kind: "library", name, by: `the setting ${kind}_preload_libraries` })),
  );
}

type Files = Pick<BundleContents, "extensions" | "modules" | "updatesFrom">;

export type Provided = Pick<Files, "extensions" | "modules">;

const moduleOf = (library: string): string => library.replace(/^\$libdir\/(plugins\/)?|\.so$/g, "");

/** Returns a sentence for each use of `old` that would break if `next` took its place, or nothing did. Pure. */
export function obstaclesTo(old: Provided, next: Files | undefined, uses: readonly Use[]): string[] {
  const sentences = uses.flatMap((use) => {
    if (use.kind === "closed") {
      return `The database ${use.database} accepts no connections, so it can't be checked: run ALTER DATABASE … ALLOW_CONNECTIONS true.`;
    }
    if (use.kind === "library") {
      const name = moduleOf(use.name);
      const isLost = old.modules.includes(name) && next?.modules.includes(name) !== true;
      return isLost ? `The library ${name} is needed by ${use.by}.` : [];
    }
    const { database, name, version } = use;
    if (!old.extensions.some((each) => each.name === name)) {
      return [];
    }
    const successor = next?.extensions.find((each) => each.name === name);
    if (next === undefined || successor === undefined) {
      return `The database ${database} has the extension ${name}: run DROP EXTENSION there.`;
    }
    return successor.version === null || next.updatesFrom[name]?.includes(version) === true
      ? []
      : `The database ${database} has ${name} ${version}, and the new files have no script that updates it to ${successor.version}.`;
  });
  return [...new Set(sentences)];
}

/**
 * Returns the libraries of `old` that `next` lacks, but that a database needs until it has updated the extension. Some
 * extensions have one for each version. Their functions name it, or a loader finds it by the version. Pure.
 */
export function librariesToKeep(old: Provided, next: Provided, uses: readonly Use[]): string[] {
  const isUsed = (library: string) => (use: Use) =>
    use.kind === "extension" &&
    old.extensions.some(({ name }) => name === use.name) &&
    (library.endsWith(`-${use.version}`) || use.libraries?.map(moduleOf).includes(library) === true);
  return old.modules.filter((library) => !next.modules.includes(library) && uses.some(isUsed(library)));
}

/** Returns the extensions in databases that have another version than the bundle's default. Pure. */
export function outdatedIn(uses: readonly Use[], { extensions }: Pick<Files, "extensions">) {
  return uses.flatMap((use) => {
    const to = use.kind === "extension" && extensions.find(({ name }) => name === use.name)?.version;
    return use.kind === "extension" && typeof to === "string" && to !== use.version ? [{ ...use, to }] : [];
  });
}
