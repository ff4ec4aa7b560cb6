/** SQL that finds out what the extension on a shard can do, because a database may have an earlier version of its SQL. */

/** Version 1.0 of the extension has neither `quorate.map_since()` nor `quorate.quick_digest()`. */
export const knowsChangesSql =
  "EXISTS (SELECT FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) 'quorate_sharding' " +
  "AND extversion OPERATOR(pg_catalog.<>) '1.0')";

/** The version of the SQL that the server's library brings. */
export const librarySql = "pg_catalog.current_setting('quorate.sql_version', true)";

/** The SQL has version 1.2 or later, so the shard knows `quorate.policy_key()` and checks its answers. */
export const knowsPoliciesSql =
  "EXISTS (SELECT FROM pg_catalog.pg_extension " +
  "WHERE extname OPERATOR(pg_catalog.=) 'quorate_sharding' AND extversion OPERATOR(pg_catalog.<>) ALL ('{1.0,1.1}'))";
