/** Exports the results of the checks to Prometheus. */
import type { Check } from "@quorate/consensus";
import { Gauge, type Registry } from "prom-client";

export function registerCheckMetrics(registry: Registry, checks: () => readonly Check[] | undefined): void {
  const gauge = (name: string, help: string, holds: (check: Check) => boolean): Gauge =>
    new Gauge({
      name,
      help,
      labelNames: ["check"],
      registers: [registry],
      collect() {
        this.reset();
        for (const check of checks() ?? []) {
          this.set({ check: check.name }, Number(holds(check)));
        }
      },
    });
  gauge("quorate_check_failed", "1 if this check of the node fails", ({ state }) => state === "failed");
  gauge("quorate_check_unknown", "1 if this check can't be made", ({ state }) => state === "unknown");
}
