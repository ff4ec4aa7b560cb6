/** What the gateway and the materializer ask before a transaction becomes a barrier. */

/**
 * Whether a feed may exist, and whether this shard has marks. The table of feeds won't do, because the transaction's
 * snapshot may be old. A slot that comes later waits for the transaction.
 */
export const barrierSql =
  "SELECT EXISTS (SELECT FROM pg_catalog.pg_replication_slots s WHERE s.plugin OPERATOR(pg_catalog.=) 'pgoutput' " +
  "AND s.database OPERATOR(pg_catalog.=) pg_catalog.current_database() AND s.slot_name OPERATOR(pg_catalog.!~) '^quorate_') " +
  `AS "mayHaveFeeds", pg_catalog.to_regproc('quorate.mark') IS NOT NULL AS "hasMarks"`;

/** Without a number home draws one. It gives the mark. */
export const markBarrierSql = (number?: number): string =>
  `SELECT quorate.mark(${number ?? "NULL"}, true) AS mark`;
