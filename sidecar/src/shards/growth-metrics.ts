/** The metric of automatic growth. */
import { type GrowthReport, growthStates } from "@quorate/config/growth.ts";
import { Gauge, type Registry } from "prom-client";

export function registerGrowthMetrics(registry: Registry, report: () => GrowthReport | undefined): void {
  const gauge: Gauge = new Gauge({
    name: "quorate_growth_state",
    help: "On the leader of home: 1 for the present state of automatic growth. All are 0 while it is off",
    labelNames: ["state"],
    registers: [registry],
    collect: () => {
      for (const state of growthStates) {
        gauge.set({ state }, Number(report()?.state === state));
      }
    },
  });
}
