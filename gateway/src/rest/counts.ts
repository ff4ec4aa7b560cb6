/** The metrics of REST, in memory that all of its threads share. */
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

  text(): string {
    const values = Array.from(this.#values, Number);
    const upTo = (bucket: number) => values.slice(bucketsAt, bucketsAt + bucket + 1).reduce((a, b) => a + b);
    const statuses = values
      .slice(0, bucketsAt)
      .flatMap((n, status) => (n ? `{status="${status}"} ${n}` : []));
    return [
      metric("requests_total", "counter", "Requests over HTTP. 499: the client left first.", statuses),
      metric("request_seconds", "histogram", "From a request's headers to its answer.", [
        ...edgesMs.map((ms, at) => `_bucket{le="${Number.isFinite(ms) ? ms / 1_000 : "+Inf"}"} ${upTo(at)}`),
        `_sum ${(values[sumAt] ?? 0) / 1e6}`,
        `_count ${upTo(edgesMs.length - 1)}`,
      ]),
      ...Object.entries(events).map(([name, help]) =>
        metric(`${name}_total`, "counter", help, [` ${values[placeOf(name)]}`]),
      ),
    ].join("");
  }
}

function metric(short: string, type: string, help: string, samples: readonly string[]): string {
  const name = `quorate_gateway_rest_${short}`;
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n${samples.map((each) => `${name}${each}\n`).join("")}`;
}
