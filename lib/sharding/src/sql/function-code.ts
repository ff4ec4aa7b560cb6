/** The texts of a database's functions, from which planner/starts.ts learns where a call can start. */

/** A longer text isn't read, and neither are those that come after the total is reached. */
const [maxBytes, maxTotalBytes] = [12 * 1024, 2 * 1024 * 1024];

const [eq, ne] = ["OPERATOR(pg_catalog.=)", "OPERATOR(pg_catalog.<>)"];
const isOfUser = (oid: string): string => `${oid} OPERATOR(pg_catalog.>=) 16384`;
const isCatalog = (column: string, ...names: string[]): string =>
  `${column} ${eq} ANY ('{${names.map((name) => `pg_catalog.${name}`)}}'::pg_catalog.regclass[]::pg_catalog.oid[])`;

/**
 * It gives one JSON object, and locks no table of the user. A stored body isn't read, because printing it would lock its
 * tables. `fired` has the functions that a write of each table may run, also through partitions and foreign keys.
 * `guarded` has the tables with a policy that calls such a function or reads another table.
 * The answer is null if an operator, a cast or a domain has a function that may depend on its shard, because no text shows
 * where those are called.
 */
export const functionCodeSql = `WITH RECURSIVE code AS (
    SELECT p.oid, n.nspname, p.proname, l.lanname, p.prosrc, p.proargnames, p.proargmodes, p.proargtypes, p.proconfig, p.proargdefaults,
      CASE WHEN l.lanname ${eq} ANY ('{sql,plpgsql}') AND p.prosqlbody IS NULL
        AND pg_catalog.octet_length(p.prosrc) OPERATOR(pg_catalog.<=) ${maxBytes} THEN pg_catalog.octet_length(p.prosrc) END AS size,
      l.lanname ${eq} ANY ('{c,internal}') AS is_compiled, p.provolatile
    FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid ${eq} p.pronamespace
    JOIN pg_catalog.pg_language l ON l.oid ${eq} p.prolang
    WHERE ${isOfUser("p.oid")} AND n.nspname ${ne} 'quorate'
  ), used AS (
    SELECT d.classid, d.objid, c.oid, c.provolatile FROM code c JOIN pg_catalog.pg_depend d
      ON ${isCatalog("d.refclassid", "pg_proc")} AND d.refobjid ${eq} c.oid WHERE NOT c.is_compiled
  ), fired (relation, code) AS (
    SELECT g.tgrelid, u.oid FROM used u JOIN pg_catalog.pg_trigger g ON ${isCatalog("u.classid", "pg_trigger")} AND g.oid ${eq} u.objid
    UNION SELECT a.adrelid, u.oid FROM used u JOIN pg_catalog.pg_attrdef a
      ON ${isCatalog("u.classid", "pg_attrdef")} AND a.oid ${eq} u.objid AND u.provolatile ${eq} 'v'
    UNION SELECT e.above, f.code FROM fired f JOIN (
      SELECT inhparent, inhrelid FROM pg_catalog.pg_inherits
      UNION ALL SELECT confrelid, conrelid FROM pg_catalog.pg_constraint
      WHERE confdeltype ${eq} ANY ('{c,n,d}') OR confupdtype ${eq} ANY ('{c,n,d}')) e (above, below) ON e.below ${eq} f.relation
  )
  SELECT pg_catalog.json_build_object(
    'functions', (SELECT pg_catalog.json_agg(CASE WHEN size IS NOT NULL AND total OPERATOR(pg_catalog.<=) ${maxTotalBytes}
      THEN pg_catalog.json_build_object('schema', nspname, 'name', proname, 'language', lanname, 'source', prosrc,
        'names', proargnames, 'modes', proargmodes, 'types', proargtypes::pg_catalog.oid[]::pg_catalog.int8[], 'settings', proconfig,
        'defaults', pg_catalog.pg_get_expr(proargdefaults, 0),
        'head', pg_catalog.concat_ws(' ', pg_catalog.pg_get_function_identity_arguments(oid), pg_catalog.pg_get_function_result(oid)))
      ELSE pg_catalog.json_build_object('schema', nspname, 'name', proname) END)
      FROM (SELECT *, pg_catalog.sum(size) OVER (ORDER BY oid) AS total FROM code) c),
    'fired', (SELECT pg_catalog.json_agg(ARRAY[n.nspname, r.relname, c.nspname, c.proname])
      FROM fired f JOIN code c ON c.oid ${eq} f.code JOIN pg_catalog.pg_class r ON r.oid ${eq} f.relation
      JOIN pg_catalog.pg_namespace n ON n.oid ${eq} r.relnamespace),
    'guarded', (SELECT pg_catalog.json_agg(DISTINCT ARRAY[n.nspname, r.relname])
      FROM pg_catalog.pg_policy p JOIN pg_catalog.pg_class r ON r.oid ${eq} p.polrelid
      JOIN pg_catalog.pg_namespace n ON n.oid ${eq} r.relnamespace
      JOIN pg_catalog.pg_depend d ON ${isCatalog("d.classid", "pg_policy")} AND d.objid ${eq} p.oid
      WHERE ${isCatalog("d.refclassid", "pg_proc", "pg_class")} AND d.refobjid ${ne} r.oid))
  WHERE EXISTS (SELECT FROM pg_catalog.pg_extension WHERE extname ${eq} 'quorate_sharding')
  AND NOT EXISTS (SELECT FROM used u WHERE u.provolatile ${ne} 'i' AND (${isCatalog("u.classid", "pg_operator", "pg_cast")}
    OR ${isCatalog("u.classid", "pg_constraint")} AND u.objid ${eq} ANY (SELECT oid FROM pg_catalog.pg_constraint WHERE contypid ${ne} 0)))`;
