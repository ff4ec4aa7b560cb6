/** Loads OpenTelemetry, if the configuration or the environment asks for traces. */

import { isDeepStrictEqual } from "node:util";
import { tracingSchema } from "@quorate/config/gateway-config.ts";
import type { Pool } from "../backend/pool.ts";
import { type Config, ConfigError } from "../config/config.ts";
import type { Tracer, TracerHost } from "./tracer.ts";

export function tracingOf({ tracing }: Pick<Config, "tracing">, env = process.env): Config["tracing"] {
  if (env["OTEL_SDK_DISABLED"]?.toLowerCase() === "true" || env["OTEL_TRACES_EXPORTER"] === "none") {
    return undefined;
  }
  if (tracing !== undefined || env["OTEL_TRACES_EXPORTER"] !== "otlp") {
    return tracing;
  }
  const ratio = env["OTEL_TRACES_SAMPLER_ARG"];
  const { data } = tracingSchema.safeParse(ratio ? { ratio: Number(ratio) } : {});
  if (data === undefined) {
    throw new ConfigError(`OTEL_TRACES_SAMPLER_ARG is "${ratio}": set it to a number from 0 to 1`);
  }
  return data;
}

type TracedWorker = {
  readonly config: Config;
  readonly shared: TracerHost;
  readonly allPools: readonly { values(): Iterable<Pool> }[];
};

/** Switches a worker's traces on and off as its configuration changes. */
export class Tracing {
  #tracer: Tracer | undefined;
  #settings: Config["tracing"];

  get tracer(): Tracer | undefined {
    return this.#tracer;
  }

  async follow(worker: TracedWorker): Promise<void> {
    const settings = tracingOf(worker.config);
    if (isDeepStrictEqual(settings, this.#settings)) {
      return;
    }
    this.#settings = settings;
    const loaded = settings && (await import("./tracer.ts"));
    if (this.#settings !== settings) {
      return;
    }
    const before = this.#tracer;
    this.#tracer = settings && loaded && new loaded.Tracer(settings, worker.shared);
    if (before === undefined || this.#tracer === undefined) {
      worker.shared.options.transport.turn(() => renewConnections(worker));
    }
    await before?.flush();
    before?.close();
  }
}

/** A connection asks for the times of commits when it begins. */
function renewConnections(worker: TracedWorker): void {
  for (const pool of worker.allPools.flatMap((pools) => [...pools.values()])) {
    for (const server of pool.servers) {
      server.login.outdate();
    }
    for (const server of [...pool.idle]) {
      server.dismiss();
    }
  }
}
