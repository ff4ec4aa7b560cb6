/** A role in admin.viewers sees only its own sessions and queries, as it would in pg_stat_activity. */

import { readFingerprint } from "../backend/query.ts";
import type { Cell, Table } from "../stats/table.ts";
import { everySession } from "./clusters.ts";
import type { AdminHost } from "./host.ts";
import { runningOf } from "./query-commands.ts";

/** The rows of this worker's table that the role may see. */
export function seenBy(worker: AdminHost, user: string, table: Table): Table {
  const { columns, rows } = table;
  const [userAt, queryAt, authorAt] = [
    columns.indexOf("user"),
    columns.indexOf("fingerprint"),
    columns.indexOf("banned_by"),
  ];
  if (userAt >= 0) {
    return { ...table, rows: rows.filter((row) => row[userAt] === user) };
  }
  if (queryAt < 0) {
    return table;
  }
  const own = [...everySession(worker)].filter(({ branch }) => branch.pool.account.user === user);
  const running = new Set(own.map((session) => runningOf(session, worker.nowMs())?.fingerprint));
  const isOwn = (row: readonly Cell[]): boolean => {
    const fingerprint = readFingerprint(String(row[queryAt]));
    return running.has(fingerprint) || worker.pools.queries.get(fingerprint)?.hasRunAs(user) === true;
  };
  return {
    ...table,
    rows: rows.filter(isOwn).map((row) => row.map((cell, at) => (at === authorAt ? null : cell))),
  };
}
