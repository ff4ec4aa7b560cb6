/** What a worker tells a sidecar about its statements and tenants. `quorate queries` and `quorate history` show it. */
import { addOutcomes, type ClientOutcomes } from "@quorate/proto/client-outcomes.ts";
import {
  addRunning,
  addUsages,
  type FullPool,
  trimUsage,
  type Usage,
  type UsageReport,
  usageLimits,
} from "@quorate/proto/query-usage.ts";
import type { Queries } from "../backend/queries.ts";
import type { Table } from "../stats/table.ts";
import { show } from "../stats/table.ts";
import { clustersOf } from "./clusters.ts";
import type { AdminHost } from "./host.ts";
import { runningQueries } from "./query-commands.ts";

const lastReports = new WeakMap<
  Queries,
  { asker: string; number: number; usage: Usage; outcomes: ClientOutcomes }
>();

const keptMs = 8_000;
/** It is short, because clients with a timeout give up and try again. Opening a connection takes less. */
const waitedMs = 500;

/** A queue behind quick transactions is only load, and one during a pause or without a leader has another cause. */
export function fullPools(worker: AdminHost, nowMs = worker.nowMs()): FullPool[] {
  return clustersOf(worker).flatMap(({ name = null, pools }, at) =>
    [...pools.values()].flatMap((pool) => {
      if (!pool.gate.open || pool.endpoint === undefined || pool.longestWaitMs(nowMs) < waitedMs) {
        return [];
      }
      const kept = [...pool.servers].filter(
        ({ holder, usage }) => holder !== undefined && nowMs - usage.usedAtMs >= keptMs,
      );
      const { database, user } = pool.account;
      const unused = kept.filter(({ ledger }) => ledger.length === 0).length;
      const shard = at === 0 ? null : name;
      return 2 * kept.length > pool.servers.size
        ? [{ shard, database, user, waiting: pool.waitingCount, kept: kept.length, unused }]
        : [];
    }),
  );
}

/**
 * TAKE USAGE asker number received. Each statement is in one report. A sidecar numbers its questions and says which
 * answer it has received last, so that a report that came too late, as in an overload, is repeated in the next one.
 */
export function takeUsage(worker: AdminHost, [, , asker = "", number, received]: readonly string[]): Table {
  const { queries } = worker.pools;
  const last = lastReports.get(queries);
  const lost = last?.asker === asker && last.number > Number(received) ? [last] : [];
  const usage = trimUsage(addUsages([...lost.map((each) => each.usage), queries.report()]), usageLimits);
  const outcomes = addOutcomes([...lost.map((each) => each.outcomes), queries.outcomes.report()]);
  lastReports.set(queries, { asker, number: Number(number), usage, outcomes });
  const running = [...runningQueries(worker)].map(([fingerprint, { count, ms }]) => {
    const { database = "", text = "" } = queries.get(fingerprint) ?? {};
    return { fingerprint, database, text, count, ms };
  });
  const report: UsageReport = { usage, running: addRunning(running), fullPools: fullPools(worker), outcomes };
  return show(["report"], [[JSON.stringify(report)]]);
}
