/** What the gateway and the materializer ask before a transaction becomes a barrier. */

/** Of the slots of workflows, and of feeds away from home. None is a feed. `quorate.lone_slots` has it, too. */
export const ownSlotsPattern = "^quorate_((feed_.*|snapshot)_[0-9a-f]{12}$|[0-9a-f]{12}_)";

export const isOwnSlot = (name: string): boolean => new RegExp(ownSlotsPattern).test(name);

/**
 * Whether a feed may exist. The table of feeds won't do, because the transaction's
 * snapshot may be old. A slot that comes later waits for the transaction.
 */
export const barrierSql =
  "SELECT EXISTS (SELECT FROM pg_catalog.pg_replication_slots s WHERE s.plugin OPERATOR(pg_catalog.=) 'pgoutput' " +
  `AND s.database OPERATOR(pg_catalog.=) pg_catalog.current_database() AND s.slot_name OPERATOR(pg_catalog.!~) '${ownSlotsPattern}') ` +
  `AS "mayHaveFeeds"`;

/** Without a number home draws one. It gives the mark. `steps`: an SQL literal. */
export const markBarrierSql = (number?: number, steps?: string): string =>
  `SELECT quorate.mark(${number ?? "NULL"}, true${steps === undefined ? "" : `, false, ${steps}`}) AS mark`;
