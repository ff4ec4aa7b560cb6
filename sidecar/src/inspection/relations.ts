/**
 * Reads the sizes and statistics of a database's tables and indexes. pg_relation_size() would wait behind an exclusive
 * lock, so the sizes come from a listing of the files.
 */
import type { RelationReport } from "@quorate/proto/inspection.ts";
import type { Sql } from "../checks/probe.ts";
import { msSince } from "./activity.ts";

export type Measured = Omit<RelationReport, "earlierBytes"> & { readonly oid: string };

/**
 * Bloat is the size beyond what the live rows need at their average width. A row has a header of 24 bytes and an index
 * entry one of 8, both are aligned to 8 bytes, and each has a pointer of 4 bytes in its page.
 *
 * A node doesn't count the rows that it replays. So its count is right only if it has analyzed the table since it
 * began to lead, which is when it wrote the history file of its timeline. Otherwise the catalog has the last estimate.
 * pg_stat_file() rounds that time down to a second, so only an analysis after that whole second counts.
 *
 * Its count of dead rows may be from an earlier term, if its counters have outlasted a restart and there was such a term.
 * Another leader may have vacuumed those rows, unless the catalog shows that nobody ever has. So none are reported until
 * this node has vacuumed or analyzed the table since its start.
 */
const relationsSql = `with term as materialized (
    select case when pg_is_in_recovery() then 'infinity'
        else coalesce((pg_stat_file(history, true)).modification + interval '1 s', '-infinity') end as began,
      history is null or (select stats_reset from pg_stat_archiver) < pg_postmaster_start_time()
        and regexp_count(pg_read_file(history, true), '^[0-9]', 1, 'n') > 1 as may_have_led
    from (select case when not pg_is_in_recovery()
      then 'pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history' end) timeline (history)),
  rel as materialized (
    select c.oid, format('%I.%I', nspname, relname) as name, relkind, reltoastrelid, relfrozenxid, relam, reloptions,
      pg_relation_filepath(c.oid) as path, nspname = 'pg_toast' as is_toast,
      case when analyzed >= began then pg_stat_get_live_tuples(c.oid)
        when analyzed is not null and reltuples >= 0 then reltuples::float8
        else greatest(reltuples::float8, pg_stat_get_live_tuples(c.oid)) end as live,
      case when reltuples >= 0 and coalesce(counted < pg_postmaster_start_time(), may_have_led)
        then 0 else pg_stat_get_dead_tuples(c.oid) end as dead,
      (select option_value::int from pg_options_to_table(reloptions) where option_name = 'fillfactor') as fill
    from pg_class c join pg_namespace n on n.oid = relnamespace, term,
      greatest(pg_stat_get_last_analyze_time(c.oid), pg_stat_get_last_autoanalyze_time(c.oid)) analyzed,
      greatest(analyzed, pg_stat_get_last_vacuum_time(c.oid), pg_stat_get_last_autovacuum_time(c.oid)) counted
    where relkind in ('r', 'm', 't', 'i') and relpersistence <> 't' and c.oid >= 16384 and nspname !~ '^quorate(_|$)'),
  files as materialized (
    select dir || split_part(split_part(file, '.', 1), '_', 1) as path, sum(size)::float8 as bytes,
      sum(size) filter (where strpos(file, '_') = 0)::float8 as main
    from (select distinct rtrim(path, '0123456789') as dir from rel) dirs,
      pg_ls_dir(dir, true, false) file, pg_stat_file(dir || file, true)
    where ascii(file) between ascii('0') and ascii('9') group by 1),
  sized as materialized (select rel.*, coalesce(bytes, 0) as bytes, coalesce(main, 0) as main from rel left join files using (path)),
  indexed as materialized (select indrelid as oid, sum(bytes) as bytes from pg_index join sized on oid = indexrelid group by 1),
  widths as materialized (
    select starelid as oid, sum((1 - stanullfrac) * stawidth) as width from pg_statistic where not stainherit group by 1),
  block as (select current_setting('block_size')::float8 as size)
  select * from (
    select t.oid::text, t.name, null as "table",
      t.bytes + coalesce(i.bytes, 0) + coalesce(toast.bytes, 0) + coalesce(ti.bytes, 0) as bytes,
      coalesce(i.bytes, 0) as "indexBytes",
      case when width is not null then greatest(0, t.main - size * ceil(t.live
        / greatest(1, floor((size - 24) * coalesce(t.fill, 100) / 100 / (28 + 8 * ceil(width / 8)))))) end as "bloatBytes",
      pg_stat_get_numscans(t.oid)::float8 as scans, t.live as "liveRows", t.dead::float8 as "deadRows",
      (pg_stat_get_tuples_inserted(t.oid) + pg_stat_get_tuples_updated(t.oid) + pg_stat_get_tuples_deleted(t.oid))::float8 as writes,
      case when vacuumed is not null then ${msSince("vacuumed")} end as "vacuumedAgoMs",
      case when t.relfrozenxid::text <> '0' then greatest(age(t.relfrozenxid), age(toast.relfrozenxid)) else 0 end as "xidAge",
      array(select 'autovacuum_off'::text from pg_options_to_table(t.reloptions)
        where case when option_name = 'autovacuum_enabled' then not option_value::bool end) as flags
    from sized t left join indexed i using (oid) left join widths using (oid)
      left join sized toast on toast.oid = t.reltoastrelid left join indexed ti on ti.oid = t.reltoastrelid,
      block, greatest(pg_stat_get_last_vacuum_time(t.oid), pg_stat_get_last_autovacuum_time(t.oid)) vacuumed
    where t.relkind in ('r', 'm')
    union all
    select x.oid::text, x.name, t.name, x.bytes, 0,
      case when x.relam = 403 and indexprs is null and indpred is null then
        (select greatest(0, x.main - size * (2 + ceil(t.live * (12 + 8 * ceil(sum(stawidth) / 8.0))
            / ((size - 40) * coalesce(x.fill, 90) / 100))))
         from pg_statistic where starelid = indrelid and staattnum = any(indkey::int2[]) and not stainherit
         having count(*) = indnatts) end,
      pg_stat_get_numscans(x.oid), 0, 0, 0, null, 0,
      array_remove(array[case when indisunique or indisexclusion then 'constraint' end,
        case when not indisvalid then 'invalid' end], null)
    from sized x join pg_index on indexrelid = x.oid join sized t on t.oid = indrelid, block where not x.is_toast
  ) relations order by bytes desc limit $1`;

/** After a crash, and on a new copy, all counters begin at zero. PostgreSQL notes that time for the archiver's. */
const sinceSql = `select to_json(greatest(d.stats_reset, a.stats_reset)) #>> '{}' as since
  from pg_stat_database d, pg_stat_archiver a where datname = current_database()`;

export const databasesSql = `select oid::text, datname::text as name from pg_database
  where datallowconn and not datistemplate and datconnlimit <> -2 order by datname`;

/** Returns the largest `limit` of them. */
export async function readRelations(sql: Sql, limit: number) {
  // Until the catalogs are analyzed, the planner expects a few rows. A nested loop would then take quadratic time.
  await sql("set enable_nestloop = off");
  // Such a database may have names that aren't valid UTF-8, and the server would refuse to send the whole result.
  await sql(
    "select set_config('client_encoding', 'SQL_ASCII', false) where getdatabaseencoding() = 'SQL_ASCII'",
  );
  const relations = await sql<Measured>(relationsSql, [limit]);
  const [{ since = null } = {}] = await sql<{ since: string | null }>(sinceSql);
  return { relations, countedSince: since && new Date(since).toISOString() };
}
