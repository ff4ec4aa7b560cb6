/** The newest common restore point of all shards. Every node serves these metrics, because an alert uses them. */
import type { PointState } from "@quorate/config/restore-points.ts";
import { Gauge, type Registry } from "prom-client";

/** `state` returns undefined, except on the leader of home. */
export function registerPointMetrics(registry: Registry, state: () => PointState | undefined): void {
  const gauge = (name: string, help: string, value: (state: PointState) => number): Gauge =>
    new Gauge({
      name,
      help,
      registers: [registry],
      collect() {
        const now = state();
        this.set(now === undefined ? 0 : value(now));
      },
    });
  gauge(
    "quorate_restore_point_timestamp_seconds",
    "When the newest common restore point of all shards was made",
    ({ newest }) => (newest === null ? 0 : Date.parse(newest.at) / 1_000),
  );
  gauge(
    "quorate_restore_point_age_seconds",
    "For how long commits may have been made that no common restore point has",
    ({ ageSeconds }) => ageSeconds,
  );
}
