/** Which tables an application writes in the course of its ordinary requests. As reference tables, they would make those commit on all shards. */
import { type Facts, sumOf, type TableFacts } from "./facts.ts";

/** Fewer updates say nothing about an application. */
const minUpdates = 20;
const busyShare = 0.01;
const busyPerSecond = 1 / 60;

/** Such as last_login_at, lastSeen or sign_in_count. */
const tracksVisits = (column: string): boolean =>
  /^(last(login|loggedin|signin|seen|activ|access|request|visit|used)|(login|signin)count$)/.test(
    column.toLowerCase().replaceAll("_", ""),
  );

/** Inserts don't count, because they are mostly sign-ups, or the load of a dump. */
export function isOftenUpdated({ tables, seconds }: Facts, { writes, inserts }: TableFacts): boolean {
  const updates = writes - inserts;
  const all = sumOf(tables, (table) => table.writes);
  return updates >= minUpdates && (updates >= busyShare * all || updates >= busyPerSecond * seconds);
}

/** A restored copy of a database has counted no updates, so the names of the columns count too. */
export const isWrittenByRequests = (facts: Facts, table: TableFacts): boolean =>
  isOftenUpdated(facts, table) || table.columns.some(({ name }) => tracksVisits(name));
