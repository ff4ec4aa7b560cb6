/** The statement that reads PostgreSQL's catalog, and the shape of what it returns. */
import { arrayText } from "./sql.ts";
import type { Statement } from "./types.ts";

export type Type = {
  id: string;
  name: string;
  /** Qualified and quoted, without a length. */
  sql: string;
  shown: string;
  category: string;
  isDomain: boolean;
  /** The type below all domains, as PostgreSQL shows it. */
  base: string;
  relation: string | null;
  labels: string[] | null;
  /** The functions of a domain's representation. */
  casts: { toJson?: string; fromJson?: string; fromText?: string } | null;
};

export type CatalogColumn = {
  number: number;
  name: string;
  type: string;
  notNull: boolean;
  default: string | null;
  length: number | null;
  comment: string | null;
};
export type CatalogRelation = {
  id: string;
  schema: string;
  name: string;
  kind: string;
  isPartition: boolean;
  /** The bits of `pg_relation_is_updatable()`. */
  writable: number;
  comment: string | null;
  columns: CatalogColumn[];
};
export type CatalogKey = {
  name: string;
  kind: "p" | "u" | "f";
  relation: string;
  columns: number[];
  target: string;
  targetColumns: number[] | null;
};
export type CatalogFunction = {
  id: string;
  schema: string;
  name: string;
  isAggregate: boolean;
  isVolatile: boolean;
  returns: string;
  returnsSet: boolean;
  rows: number;
  defaults: number;
  settings: string[] | null;
  comment: string | null;
  arguments: { name: string; type: string; mode: string }[];
};
export type Catalog = {
  types: Type[];
  relations: CatalogRelation[];
  keys: CatalogKey[];
  views: { id: string; tree: string }[];
  functions: CatalogFunction[];
  schemas: { name: string; comment: string | null }[];
};

const parts = ["types", "relations", "keys", "views", "functions", "schemas"] satisfies (keyof Catalog)[];
const firstUserId = 16384;

const text = `
WITH RECURSIVE schemas AS (
  SELECT oid AS id, nspname AS name, obj_description(oid, 'pg_namespace') AS comment
  FROM pg_namespace WHERE nspname = ANY ($1::text[])
), bases (id, base) AS (
  SELECT oid, oid FROM pg_type WHERE typtype <> 'd'
  UNION ALL SELECT t.oid, b.base FROM pg_type t JOIN bases b ON b.id = t.typbasetype
), functions AS (
  SELECT p.oid AS id, n.nspname AS schema, proname AS name, prokind = 'a' AS "isAggregate",
    provolatile = 'v' AS "isVolatile", prorettype AS returns, proretset AS "returnsSet", prorows AS rows,
    pronargdefaults AS defaults, proconfig AS settings, obj_description(p.oid, 'pg_proc') AS comment,
    ARRAY(
      SELECT json_build_object('name', coalesce(proargnames[at], ''), 'type', type, 'mode', coalesce(proargmodes[at], 'i'))
      FROM unnest(coalesce(proallargtypes, proargtypes::oid[])) WITH ORDINALITY a (type, at) ORDER BY at
    ) AS arguments
  FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
  WHERE prokind IN ('f', 'a') AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)
    AND (n.oid IN (SELECT id FROM schemas) OR p.oid >= ${firstUserId} AND pronargs = 1
      AND (prokind = 'a' OR proargtypes[0] IN (SELECT reltype FROM pg_class)))
), relations AS (
  SELECT c.oid AS id, n.nspname AS schema, relname AS name, relkind AS kind, relispartition AS "isPartition",
    CASE WHEN relkind IN ('r', 'p') THEN 28 WHEN relkind = 'v' OR c.oid IN (
      SELECT ftrelid FROM pg_foreign_table JOIN pg_foreign_server s ON s.oid = ftserver
        JOIN pg_foreign_data_wrapper w ON w.oid = srvfdw WHERE fdwhandler <> 0
    ) THEN pg_relation_is_updatable(c.oid, true) ELSE 0 END AS writable,
    obj_description(c.oid, 'pg_class') AS comment,
    ARRAY(
      SELECT json_build_object('number', attnum, 'name', attname, 'type', atttypid, 'notNull', attnotnull,
        'default', CASE WHEN attgenerated = '' THEN pg_get_expr(adbin, 0) END, 'comment', col_description(c.oid, attnum),
        'length', CASE WHEN atttypid IN ('bpchar'::regtype, 'varchar'::regtype) AND atttypmod > 4 THEN atttypmod - 4 END)
      FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
      WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum
    ) AS columns
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND NOT relispartition AND n.oid IN (SELECT id FROM schemas)
    OR reltype IN (SELECT base FROM functions f JOIN bases b ON b.id = f.returns)
), used (id) AS (
  SELECT returns FROM functions
  UNION SELECT (a ->> 'type')::oid FROM functions, unnest(arguments) a
  UNION SELECT (c ->> 'type')::oid FROM relations, unnest(columns) c
), types AS (
  SELECT id, t.typname AS name, format('%s.%I', t.typnamespace::regnamespace, t.typname) AS sql,
    format_type(id, NULL) AS shown, b.typcategory AS category, t.typtype = 'd' AS "isDomain",
    format_type(base, NULL) AS base, nullif(b.typrelid, 0) AS relation,
    (SELECT json_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = base) AS labels,
    (SELECT json_object_agg(
        CASE castsource WHEN id THEN 'toJson' WHEN 'json'::regtype THEN 'fromJson' ELSE 'fromText' END,
        format('%s.%I', pronamespace::regnamespace, proname))
      FROM pg_cast JOIN pg_proc p ON p.oid = castfunc
      WHERE t.typtype = 'd' AND castcontext = 'i' AND (castsource = id AND casttarget = 'json'::regtype
        OR casttarget = id AND castsource IN ('json'::regtype, 'text'::regtype))) AS casts
  FROM used JOIN bases USING (id) JOIN pg_type t ON t.oid = id JOIN pg_type b ON b.oid = base
), sources (id) AS (
  SELECT id FROM relations
  UNION SELECT refobjid FROM sources JOIN pg_rewrite r ON ev_class = id
    JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = r.oid AND refclassid = 'pg_class'::regclass
), views AS (
  SELECT id, ev_action::text AS tree FROM sources JOIN pg_rewrite ON ev_class = id AND ev_type = '1'
), keys AS (
  SELECT conname AS name, contype AS kind, id AS relation, conkey AS columns, confrelid AS target, confkey AS "targetColumns"
  FROM sources JOIN pg_constraint ON conrelid = id WHERE contype IN ('p', 'u', 'f') ORDER BY conname
)
SELECT json_build_object(${parts.map((part) => `'${part}', ARRAY(SELECT to_json(x) FROM ${part} x)`).join(", ")})`;

/** Any role may run it. Its rows go to `readSchema()`. */
export const catalogStatement = (schemas: readonly string[]): Statement => ({
  text,
  values: [arrayText(schemas)],
});
