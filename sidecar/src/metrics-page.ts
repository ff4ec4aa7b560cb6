/** A node's /metrics: what its gateway has written, and then the metrics of this process in the same format. */

import { metricsContentTypes } from "@quorate/common";
import type { GatewayMetrics } from "@quorate/proto/gateway-parent.ts";
import { type Metric, type OpenMetricsContentType, Registry } from "prom-client";

/** prom-client renames a counter for good when it writes OpenMetrics, so it gets copies. */
async function asOpenMetrics(registries: readonly Registry[]): Promise<string> {
  const copies = new Registry<OpenMetricsContentType>();
  copies.setContentType(Registry.OPENMETRICS_CONTENT_TYPE);
  for (const metric of (await Promise.all(registries.map((each) => each.getMetricsAsJSON()))).flat()) {
    const copy = { ...metric, get: (): object => copy };
    copies.registerMetric(copy as unknown as Metric);
  }
  return copies.metrics();
}

export async function metricsPage(
  { format, text }: GatewayMetrics,
  registries: readonly Registry[],
): Promise<{ type: string; body: string }> {
  const own =
    format === "openmetrics"
      ? await asOpenMetrics(registries)
      : (await Promise.all(registries.map((each) => each.metrics()))).join("");
  return { type: metricsContentTypes[format], body: text + own };
}
