import { Counter, Gauge, Registry } from "prom-client";
import { test } from "tap";
import { exposition } from "../src/exposition.ts";

test("OpenMetrics names the families as prom-client does", async (t) => {
  const registry = new Registry<typeof Registry.OPENMETRICS_CONTENT_TYPE>();
  const registers = [registry];
  new Counter({ name: "quorate_gateway_spans_total", help: "Spans", registers }).inc();
  // Node's default metrics have such pairs.
  new Gauge({ name: "handles", help: "By kind", registers }).set(1);
  new Gauge({ name: "handles_total", help: "All", registers }).set(2);
  const converted = exposition(await registry.metrics(), "application/openmetrics-text");
  registry.setContentType(Registry.OPENMETRICS_CONTENT_TYPE);
  t.same(converted, { type: registry.contentType, body: await registry.metrics() });
});
