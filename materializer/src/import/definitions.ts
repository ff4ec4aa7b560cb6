/** Definitions are in no stream, and nothing keeps them from changing. So they are compared before a switch. */
import type pg from "pg";
import { isCopied, isNotOfExtension, isUserSchema, onlyRow, ownPrefix, relations } from "./catalog.ts";

/** From "column public.orders.total" to a hash of its definition. */
export type Definitions = Readonly<Record<string, string>>;
export type BothDefinitions = { readonly old: Definitions; readonly new: Definitions };

/** Major versions print these differently, or they name the role postgres. */
const isPrintedDifferently = (name: string): boolean => /^(query of|rights on) /.test(name);

const definitionsSql = `
  with c as materialized ${relations},
  t as (select t.*, format_type(t.oid, null) as name from pg_type t
    where typtype in ('d', 'e') and ${isUserSchema("typnamespace")} and ${isNotOfExtension("pg_type", "t.oid")}),
  p as (select * from pg_proc p where ${isUserSchema("pronamespace")} and ${isNotOfExtension("pg_proc", "p.oid")}),
  n as (select * from pg_namespace n where ${isUserSchema("n.oid")} and ${isNotOfExtension("pg_namespace", "n.oid")}),
  definitions (name, definition) as (
    select case relkind when 'S' then 'sequence ' when 'v' then 'view ' when 'm' then 'materialized view '
        when 'c' then 'type ' else 'table ' end || name,
      concat_ws(' ', relkind, relpersistence, relreplident, relrowsecurity, relforcerowsecurity,
        pg_get_expr(relpartbound, oid), (select string_agg(inhparent::regclass::text, ' ' order by inhseqno)
          from pg_inherits where inhrelid = c.oid),
        (select (seqtypid, seqincrement, seqmin, seqmax, seqcycle) from pg_sequence where seqrelid = c.oid))
    from c where relkind in ('r', 'p', 'f', 'S', 'v', 'm', 'c')
    union all select 'rights on ' || name, concat_ws(' ', relowner::regrole, relacl,
      (select array_agg((attname, attacl) order by attname) from pg_attribute
        where attrelid = c.oid and attacl is not null and not attisdropped))
    from c where relkind in ('r', 'p', 'f', 'S', 'v', 'm')
    union all select format('column %s.%I', name, attname),
      concat_ws(' ', format_type(atttypid, atttypmod), attcollation::regcollation, attnotnull, attidentity,
        attgenerated, pg_get_expr(adbin, adrelid))
    from c join pg_attribute on attrelid = c.oid left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
    where relkind in ('r', 'p', 'f', 'c') and attnum > 0 and not attisdropped
    union all select 'index ' || indexrelid::regclass, concat_ws(' ', pg_get_indexdef(indexrelid), indisreplident)
    from c join pg_index on indrelid = c.oid where indisvalid or relkind = 'p'
    union all select format('constraint %I of %s', conname, name), pg_get_constraintdef(k.oid)
    from c join pg_constraint k on conrelid = c.oid where contype not in ('n', 't') and conparentid = 0
    union all select format('trigger %I of %s', tgname, name), concat_ws(' ', pg_get_triggerdef(g.oid), tgenabled)
    from c join pg_trigger g on tgrelid = c.oid where not tgisinternal and tgname !~ '^${ownPrefix}'
    union all select format('policy %I of %s', polname, name), concat_ws(' ', polcmd, polpermissive,
      polroles::regrole[], pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
    from c join pg_policy on polrelid = c.oid
    union all select 'query of ' || case rulename when '_RETURN' then '' else format('rule %I of ', rulename) end || name,
      concat_ws(' ', pg_get_ruledef(r.oid), ev_enabled)
    from c join pg_rewrite r on ev_class = c.oid
    union all select 'type ' || name, concat_ws(' ', format_type(typbasetype, typtypmod), typnotnull, typdefault,
      (select array_agg(enumlabel order by enumsortorder) from pg_enum where enumtypid = t.oid),
      (select array_agg(pg_get_constraintdef(oid) order by conname) from pg_constraint
        where contypid = t.oid and contype = 'c'))
    from t
    union all select case when prosqlbody is null then '' else 'query of ' end || 'function ' || p.oid::regprocedure,
      concat_ws(' ', prosrc, pg_get_function_sqlbody(p.oid), prorettype::regtype, prosecdef, provolatile, proconfig)
    from p
    union all select 'rights on function ' || oid::regprocedure, concat_ws(' ', proowner::regrole, proacl) from p
    union all select format('schema %I', nspname), '' from n
    union all select format('rights on schema %I', nspname), concat_ws(' ', nspowner::regrole, nspacl) from n
    union all select format('extension %I', extname), '' from pg_extension where extname !~ '^quorate')
  select name, left(encode(sha256(convert_to(definition, 'UTF8')), 'hex'), 16) as hash from definitions`;

export async function readDefinitions(session: pg.Client): Promise<Definitions> {
  const { rows } = await session.query<{ name: string; hash: string }>(definitionsSql);
  return Object.fromEntries(rows.map(({ name, hash }) => [name, hash]));
}

/** The catalogs that are checked before a switch. Those of relations have the column that names one. */
const catalogs = {
  pg_class: "oid",
  pg_attribute: "attrelid",
  pg_attrdef: "adrelid",
  pg_index: "indrelid",
  pg_inherits: "inhrelid",
  pg_sequence: "seqrelid",
  pg_constraint: "conrelid",
  pg_trigger: "tgrelid",
  pg_policy: "polrelid",
  pg_rewrite: "ev_class",
  pg_type: "0",
  pg_enum: "0",
  pg_proc: "0",
  pg_namespace: "0",
  pg_extension: "0",
  pg_publication_rel: "0",
  pg_largeobject_metadata: "0",
};

const stampSql = `with left_out as materialized (select oid from pg_class where relpersistence = 't' or oid = $1::regclass)
  select concat_ws(' ', ${Object.entries(catalogs).map(
    ([catalog, relation]) => `(select (count(*), sum(hashtext(xmin::text))) from ${catalog}
      where ${relation} not in (select oid from left_out) ${catalog === "pg_type" ? "and typtype in ('d', 'e')" : ""})`,
  )}) as stamp`;

/**
 * It changes whenever a definition does, apart from that of `view`, and is much quicker to read. It is made of the
 * transactions that have written the catalogs' rows.
 */
export async function readStamp(session: pg.Client, view: string): Promise<string> {
  return (await onlyRow<{ stamp: string }>(session, stampSql, [view])).stamp;
}

/**
 * It changes with each statement that can change rows and publish nothing: one that rewrites, adds or replaces a column,
 * exchanges the names of tables, or takes a table out of `publication` for a while.
 */
export async function readColumnsStamp(session: pg.Client, publication = ""): Promise<string> {
  const sql = `select concat(sum(hashtextextended(concat_ws(' ', c.name, c.oid, a.attnum, a.xmin, r.oid), 0))) as stamp
    from ${relations} c join pg_attribute a on a.attrelid = c.oid and a.attnum > 0
    left join (pg_publication_rel r join pg_publication p on p.oid = r.prpubid and p.pubname = $1) on r.prrelid = c.oid
    where ${isCopied}`;
  return (await onlyRow<{ stamp: string }>(session, sql, [publication])).stamp;
}

/** What belongs to a relation that only one side has needs no line of its own. */
function withoutParts(names: readonly string[], now: BothDefinitions): string[] {
  const wholes = names
    .filter((name) => !(name in now.old && name in now.new))
    .flatMap((name) => /^(?:table|sequence|view|materialized view|type) (.*)$/s.exec(name)?.[1] ?? []);
  const isPart = (name: string): boolean =>
    wholes.some(
      (whole) =>
        name.startsWith(`column ${whole}.`) || name.endsWith(` of ${whole}`) || name === `rights on ${whole}`,
    );
  const isRightsOfListed = (name: string): boolean =>
    !(name in now.old && name in now.new) && /^rights on (function|schema) /.test(name);
  return names.filter((name) => !isPart(name) && !isRightsOfListed(name));
}

/** Pure. `imported`: the old side when its schema was read, and the new side when that schema was complete. */
export function differences(imported: BothDefinitions, now: BothDefinitions): string[] {
  const differs = (name: string): boolean => {
    const changedOld = now.old[name] !== imported.old[name];
    const changedNew = now.new[name] !== imported.new[name];
    const isMirrored = changedOld && changedNew && name in now.old && name in now.new;
    return (
      now.old[name] !== now.new[name] &&
      (changedOld || changedNew) &&
      !(isMirrored && isPrintedDifferently(name))
    );
  };
  const names = Object.keys({ ...now.old, ...now.new }).filter(differs);
  return withoutParts(names.sort(), now).map((name) => {
    if (name in now.old && name in now.new) {
      return `${name} differs`;
    }
    return `${name} is only on the ${name in now.old ? "old" : "new"} side`;
  });
}
