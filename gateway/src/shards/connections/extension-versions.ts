/** SQL that finds out what the extension on a shard can do, because shards may run earlier releases. */

/** Version 1.0 of the extension has neither `quorate.map_since()` nor `quorate.quick_digest()`. */
export const knowsChangesSql =
  "EXISTS (SELECT FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) 'quorate_sharding' " +
  "AND extversion OPERATOR(pg_catalog.<>) '1.0')";

/** PEER(0.1): Null on a server of release 0.1, which tells no changes and knows no orders about them. */
export const librarySql = "pg_catalog.current_setting('quorate.sql_version', true)";

/** Both the library and the SQL have version 1.2 or later, so the shard knows `quorate.policy_key()` and checks its answers. */
export const knowsPoliciesSql =
  `${librarySql} OPERATOR(pg_catalog.<>) '1.1' AND EXISTS (SELECT FROM pg_catalog.pg_extension ` +
  "WHERE extname OPERATOR(pg_catalog.=) 'quorate_sharding' AND extversion OPERATOR(pg_catalog.<>) ALL ('{1.0,1.1}'))";
