/** Measures the event loop's lag between two scrapes. A process that nobody scrapes isn't woken for that. */
import { monitorEventLoopDelay } from "node:perf_hooks";
import { Gauge, type Registry } from "prom-client";

const sampleEveryMs = 100;
const maxUnscrapedMs = 600_000;

/** Replaces the gauges of prom-client's default metrics. */
export function measureLoopLag(registry: Registry): void {
  const intervals = monitorEventLoopDelay({ resolution: sampleEveryMs });
  // The histogram holds the time from one sample to the next, in nanoseconds.
  const lagSeconds = (intervalNs: number): number => Math.max(0, intervalNs / 1e9 - sampleEveryMs / 1e3);
  const statistics: Readonly<Record<string, () => number>> = {
    min: () => lagSeconds(intervals.min),
    max: () => lagSeconds(intervals.max),
    mean: () => lagSeconds(intervals.mean),
    stddev: () => intervals.stddev / 1e9,
    p50: () => lagSeconds(intervals.percentile(50)),
    p90: () => lagSeconds(intervals.percentile(90)),
    p99: () => lagSeconds(intervals.percentile(99)),
  };
  let unscraped: NodeJS.Timeout | undefined;
  const collect = (): void => {
    for (const { gauge, read } of gauges) {
      gauge.set(intervals.count === 0 ? 0 : read());
    }
    intervals.reset();
    intervals.enable();
    clearTimeout(unscraped);
    unscraped = setTimeout(() => intervals.disable(), maxUnscrapedMs).unref();
  };
  const gauges = Object.entries(statistics).map(
    ([statistic, read], at): { gauge: Gauge; read: () => number } => {
      const name = `quorate_sidecar_nodejs_eventloop_lag_${statistic}_seconds`;
      const help = `Lag of the event loop since the last scrape: ${statistic} of a sample every ${sampleEveryMs} ms`;
      registry.removeSingleMetric(name);
      // The first gauge's `collect` sets all of them.
      return {
        gauge: new Gauge({ name, help, registers: [registry], ...(at === 0 ? { collect } : {}) }),
        read,
      };
    },
  );
}
