/** The console's commands about queries: which cost most, and how to stop one. */

import { wireError } from "@quorate/wire/errors.ts";
import { fingerprintName } from "../backend/query.ts";
import type { Session } from "../session/session.ts";
import { isGatewaysOwn } from "../stats/meter.ts";
import type { Cell, Table } from "../stats/table.ts";
import { show } from "../stats/table.ts";
import { everySession } from "./clusters.ts";
import type { AdminHost } from "./host.ts";
import { hottestFirst } from "./merge.ts";

/** What a server executes for this client now, and for how long. */
export function runningOf(
  { branch: { server }, activity, link }: Session,
  nowMs: number,
): { readonly fingerprint: number; readonly ms: number } | undefined {
  const meter = link.whole?.meter;
  const [fingerprint, sinceMs] = meter?.running
    ? [meter.running, meter.runningSinceMs]
    : [server?.ledger.executing ?? 0, activity.executesSinceMs];
  return fingerprint === 0 ? undefined : { fingerprint, ms: Math.max(0, Math.round(nowMs - sinceMs)) };
}

/** By fingerprint: how many clients run it now, and for how long the first of them has. */
export function runningQueries(worker: AdminHost): Map<number, { count: number; ms: number }> {
  const running = new Map<number, { count: number; ms: number }>();
  const counted = new Set<unknown>();
  const nowMs = worker.pools.nowMs();
  for (const session of everySession(worker)) {
    const now = runningOf(session, nowMs);
    const { whole, hasWrittenQuery } = session.link;
    const client = whole ?? session;
    if (now !== undefined && !counted.has(client) && !isGatewaysOwn(whole?.meter, hasWrittenQuery)) {
      counted.add(client);
      const { count, ms } = running.get(now.fingerprint) ?? { count: 0, ms: 0 };
      running.set(now.fingerprint, { count: count + 1, ms: Math.max(ms, now.ms) });
    }
  }
  return running;
}

const queryColumns = [
  "fingerprint",
  "database",
  "calls",
  "total_ms",
  "longest_ms",
  "rows",
  "bytes",
  "errors",
  "running",
  "running_ms",
  "query",
];

export function showQueries(worker: AdminHost): Table {
  const running = runningQueries(worker);
  const hasShards = worker.shards !== undefined;
  // The texts that shards get in the place of a client's statement have no calls of their own.
  const shown = worker.pools.queries
    .hottest()
    .filter(({ calls, fingerprint }) => !hasShards || calls > 0 || running.has(fingerprint));
  const rows = shown.map((each): Cell[] => {
    const { count, ms } = running.get(each.fingerprint) ?? { count: 0, ms: 0 };
    return [
      fingerprintName(each.fingerprint),
      each.database,
      each.calls,
      Math.round(each.totalMs),
      Math.round(each.longestMs),
      each.rows,
      each.bytes,
      each.errors,
      count,
      ms,
      each.text,
      ...(hasShards ? [each.shardCalls] : []),
    ];
  });
  return show(hasShards ? [...queryColumns, "shard_calls"] : queryColumns, hottestFirst(queryColumns, rows));
}

export function showBans({ pools }: AdminHost): Table {
  const { queries } = pools;
  const time = (ms: number): Cell => (Number.isFinite(ms) ? new Date(ms).toISOString() : null);
  return show(
    ["fingerprint", "banned_by", "since", "until", "refused", "query"],
    queries.bans
      .values()
      .map(({ fingerprint, by, sinceMs, untilMs, text = "" }) => [
        fingerprintName(fingerprint),
        by,
        time(sinceMs),
        time(untilMs),
        queries.bans.refused(fingerprint),
        queries.get(fingerprint)?.text || text,
      ]),
  );
}

/** Cancels it wherever it runs. A request that is about to execute it is cancelled as a whole. */
export function killQuery(worker: AdminHost, fingerprint: number): Table {
  const text = `canceling statement: an operator has ended this query (${fingerprintName(fingerprint)})`;
  const error = wireError("ERROR", "57014", text);
  const cancelled = new Set<unknown>();
  for (const { branch, host, link } of everySession(worker)) {
    const { server } = branch;
    if (server?.ledger.executes(fingerprint)) {
      server.cancels.because(error);
      host.cancelRequest(branch, server);
      cancelled.add(link.whole ?? branch);
    }
  }
  // Shards may be running other texts for it.
  for (const { link } of worker.clients.values()) {
    if (link.whole?.meter?.running === fingerprint && fingerprint !== 0 && !cancelled.has(link.whole)) {
      link.whole.cancel(() => {});
      cancelled.add(link.whole);
    }
  }
  return { columns: ["cancelled"], rows: [[cancelled.size]], tag: "KILL" };
}
