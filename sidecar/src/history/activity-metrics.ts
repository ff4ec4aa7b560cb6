/** Exports what the sampler has seen to Prometheus. A scrape never waits for Postgres. */
import type { NodeWarning } from "@quorate/proto";
import { Counter, Gauge, type Registry } from "prom-client";
import type { Activity, Counters } from "./activity.ts";
import { waitSecondsOf } from "./pile-ups.ts";
import { warningKinds } from "./warnings.ts";

export type Sampled = {
  /** It is undefined while Postgres doesn't answer. */
  readonly activity: Activity | undefined;
  readonly statusWarnings: readonly NodeWarning[];
  readonly diskFullInSeconds: number | undefined;
  readonly lagSeconds: number | undefined;
};

export const longestWaitSeconds = ({ locks, unread }: Activity): number | undefined =>
  unread.locks === undefined
    ? locks.reduce((longest, session) => Math.max(longest, waitSecondsOf(session)), 0)
    : undefined;

/** Returns a function that adds to the counters. `others` gives the warnings that the sampler doesn't make. */
export function registerActivityMetrics(
  registry: Registry,
  sampled: Sampled,
  others = (): readonly NodeWarning[] => [],
): (grown: Counters) => void {
  const registers = [registry];
  const gauge = (name: string, help: string, read: () => number | undefined): Gauge =>
    new Gauge({
      name,
      help,
      registers,
      collect() {
        const value = read();
        if (value === undefined) {
          this.remove();
        } else {
          this.set(value);
        }
      },
    });
  const ofPostgres = (name: string, help: string, read: (activity: Activity) => number | undefined): Gauge =>
    gauge(name, help, () => sampled.activity && read(sampled.activity));
  ofPostgres("quorate_connections", "Connections to Postgres", (a) => a.connections);
  ofPostgres("quorate_connections_max", "Connections that ordinary roles may use", (a) => a.maxConnections);
  ofPostgres("quorate_sessions_active", "Clients' sessions that run a statement", (a) => a.active);
  ofPostgres(
    "quorate_sessions_idle_in_transaction",
    "Clients' sessions that are idle in a transaction",
    (a) => a.idleInTransaction,
  );
  ofPostgres("quorate_lock_waits", "Sessions that wait for a lock", (a) => a.lockWaits);
  ofPostgres("quorate_lock_wait_seconds", "Longest present wait for a lock", longestWaitSeconds);
  ofPostgres(
    "quorate_oldest_transaction_seconds",
    "Age of the oldest transaction of a client",
    (a) => a.oldest?.seconds ?? 0,
  );
  ofPostgres("quorate_xmin_age", "Transactions by which vacuum is held back", (a) => a.xminAge);
  ofPostgres("quorate_temp_file_bytes", "Size of the temporary files that exist now", (a) => a.tempFileBytes);
  gauge(
    "quorate_disk_full_in_seconds",
    "Time until writes are refused, at the present rate of growth",
    () => sampled.diskFullInSeconds,
  );
  gauge(
    "quorate_replay_lag_seconds",
    "Age of this node's data, or 0 on the leader",
    () => sampled.lagSeconds,
  );
  new Gauge({
    name: "quorate_warning",
    help: "1 if quorate status has this warning for the node",
    labelNames: ["kind"],
    registers,
    collect() {
      const warnings = [...sampled.statusWarnings, ...others()];
      for (const kind of warningKinds) {
        this.set({ kind }, Number(warnings.some((warning) => warning.kind === kind)));
      }
    },
  });
  const counter = (name: string, help: string): Counter => new Counter({ name, help, registers });
  const counters = [
    ["commits", counter("quorate_commits_total", "Transactions that have committed")],
    ["rollbacks", counter("quorate_rollbacks_total", "Transactions that were rolled back")],
    ["deadlocks", counter("quorate_deadlocks_total", "Deadlocks within this node")],
    ["tempFiles", counter("quorate_temp_files_total", "Temporary files that queries have written")],
    ["tempBytes", counter("quorate_temp_bytes_total", "Bytes that queries have written to temporary files")],
  ] as const;
  return (grown) => {
    for (const [name, each] of counters) {
      each.inc(grown[name]);
    }
  };
}
