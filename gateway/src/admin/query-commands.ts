/** The console's commands about queries: which cost most, and how to stop one. */

import { wireError } from "@quorate/wire/errors.ts";
import { fingerprintName } from "../backend/query.ts";
import type { Session } from "../session/session.ts";
import type { Cell, Table } from "../stats/table.ts";
import { show } from "../stats/table.ts";
import { everySession } from "./clusters.ts";
import type { AdminHost } from "./host.ts";
import { hottestFirst } from "./merge.ts";

/** What a server executes for this client now, and for how long. */
export function runningOf(
  { branch: { server }, activity }: Session,
  nowMs: number,
): { readonly fingerprint: number; readonly ms: number } | undefined {
  const fingerprint = server?.ledger.executing ?? 0;
  return fingerprint === 0
    ? undefined
    : { fingerprint, ms: Math.max(0, Math.round(nowMs - activity.executesSinceMs)) };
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
  const { pools } = worker;
  const running = new Map<number, { count: number; ms: number }>();
  for (const session of everySession(worker)) {
    const now = runningOf(session, pools.nowMs());
    if (now !== undefined) {
      const { count, ms } = running.get(now.fingerprint) ?? { count: 0, ms: 0 };
      running.set(now.fingerprint, { count: count + 1, ms: Math.max(ms, now.ms) });
    }
  }
  const rows = pools.queries.hottest().map((each): Cell[] => {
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
    ];
  });
  return show(queryColumns, hottestFirst(queryColumns, rows));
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
  let cancelled = 0;
  for (const { branch, host } of everySession(worker)) {
    const { server } = branch;
    if (server?.ledger.executes(fingerprint)) {
      server.cancels.because(error);
      host.cancelRequest(branch, server);
      cancelled++;
    }
  }
  return { columns: ["cancelled"], rows: [[cancelled]], tag: "KILL" };
}
