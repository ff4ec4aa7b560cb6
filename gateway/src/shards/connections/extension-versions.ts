/** SQL that finds out what the extension on a shard can do, because shards may run earlier releases. */

/** Version 1.0 of the extension has neither `quorate.map_since()` nor `quorate.quick_digest()`. */
export const knowsChangesSql =
  "EXISTS (SELECT FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) 'quorate_sharding' " +
  "AND extversion OPERATOR(pg_catalog.<>) '1.0')";

/** Null on a server of release 0.1, which tells no changes and knows no orders about them. */
export const librarySql = "pg_catalog.current_setting('quorate.sql_version', true)";
