/** What a worker tells a sidecar about its statements and tenants. `quorate queries` and `quorate history` show it. */
import {
  addRunning,
  addUsages,
  trimUsage,
  type Usage,
  type UsageReport,
  usageLimits,
} from "@quorate/proto/internal/query-usage.ts";
import type { Queries } from "../backend/queries.ts";
import type { Table } from "../stats/table.ts";
import { show } from "../stats/table.ts";
import type { AdminHost } from "./host.ts";
import { runningQueries } from "./query-commands.ts";

const lastReports = new WeakMap<Queries, { asker: string; number: number; usage: Usage }>();

/**
 * TAKE USAGE asker number received. Each statement is in one report. A sidecar numbers its questions and says which
 * answer it has received last, so that a report that came too late, as in an overload, is repeated in the next one.
 */
export function takeUsage(worker: AdminHost, [, , asker = "", number, received]: readonly string[]): Table {
  const { queries } = worker.pools;
  const last = lastReports.get(queries);
  const lost = last?.asker === asker && last.number > Number(received) ? [last.usage] : [];
  const usage = trimUsage(addUsages([...lost, queries.report()]), usageLimits);
  lastReports.set(queries, { asker, number: Number(number), usage });
  const running = [...runningQueries(worker)].map(([fingerprint, { count, ms }]) => {
    const { database = "", text = "" } = queries.get(fingerprint) ?? {};
    return { fingerprint, database, text, count, ms };
  });
  return show(["report"], [[JSON.stringify({ usage, running: addRunning(running) } satisfies UsageReport)]]);
}
