/** Jobs that need a person. Every node serves the metric, because an alert uses it. */
import { Gauge, type Registry } from "prom-client";

export function registerJobMetrics(registry: Registry, stopped: () => number): void {
  registry.registerMetric(
    new Gauge({
      name: "quorate_jobs_stopped",
      help: "On the leader: jobs that have failed while nobody watched, or that nobody runs",
      registers: [],
      collect() {
        this.set(stopped());
      },
    }),
  );
}
