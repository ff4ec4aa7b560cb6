/** The metrics of REST, in memory that all of its threads share. */
import type { MetricsFormat } from "@quorate/common";
import { one, renderMetrics } from "../stats/metrics-text.ts";

const edgesMs = [1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 10_000, Number.POSITIVE_INFINITY];
const events = {
  unknown_outcomes: "Writes that may or may not have been committed.",
  repeated_reads: "Reads that were repeated after their server was lost.",
  schema_loads: "Times that a worker has read the schema.",
};
type Event = keyof typeof events;

/** The first places are those of the status codes. */
const bucketsAt = 1_000;
const sumAt = bucketsAt + edgesMs.length;
const placeOf = (event: string): number => sumAt + 1 + Object.keys(events).indexOf(event);

export class Counts {
  readonly buffer: SharedArrayBuffer;
  readonly #values: BigUint64Array;

  constructor(buffer = new SharedArrayBuffer(8 * (sumAt + 1 + Object.keys(events).length))) {
    this.buffer = buffer;
    this.#values = new BigUint64Array(buffer);
  }

  add(event: Event): void {
    Atomics.add(this.#values, placeOf(event), 1n);
  }

  answered(status: number, ms: number): void {
    Atomics.add(this.#values, status, 1n);
    Atomics.add(this.#values, bucketsAt + edgesMs.findIndex((edge) => ms <= edge), 1n);
    Atomics.add(this.#values, sumAt, BigInt(Math.round(ms * 1_000)));
  }

  text(format: MetricsFormat): string {
    const values = Array.from(this.#values, Number);
    const upTo = (bucket: number) => values.slice(bucketsAt, bucketsAt + bucket + 1).reduce((a, b) => a + b);
    const statuses = values
      .slice(0, bucketsAt)
      .flatMap((value, status) => (value ? { labels: { status }, value } : []));
    return renderMetrics(format, "quorate_gateway_rest_", {}, (add) => {
      add("requests_total", "counter", "Requests over HTTP. 499: the client left first.", statuses);
      add("request_seconds", "histogram", "From a request's headers to its answer.", [
        ...edgesMs.map((ms, at) => ({
          suffix: "_bucket",
          labels: { le: Number.isFinite(ms) ? ms / 1_000 : "+Inf" },
          value: upTo(at),
        })),
        { suffix: "_sum", labels: {}, value: (values[sumAt] ?? 0) / 1e6 },
        { suffix: "_count", labels: {}, value: upTo(edgesMs.length - 1) },
      ]);
      for (const [name, help] of Object.entries(events)) {
        add(`${name}_total`, "counter", help, one(values[placeOf(name)] ?? 0));
      }
    });
  }
}
