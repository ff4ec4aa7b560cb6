/** Loads OpenTelemetry, if the configuration or the environment asks for traces. */
import type { Logger } from "@quorate/common";
import { tracingSchema } from "@quorate/config/gateway-config.ts";
import { type Config, ConfigError } from "../config.ts";
import type { Tracer } from "./tracer.ts";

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

export async function loadTracer(config: Config, log: Logger): Promise<Tracer | undefined> {
  const settings = tracingOf(config);
  return settings && new (await import("./tracer.ts")).Tracer(settings, log);
}
