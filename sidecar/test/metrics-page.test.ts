import { Counter, Gauge, Histogram, Registry } from "prom-client";
import { test } from "tap";
import { metricsPage } from "../src/metrics-page.ts";

test("two scrapers get a node's metrics in different formats", async (t) => {
  const [own, other] = [new Registry(), new Registry()];
  own.setDefaultLabels({ node: "n1" });
  new Counter({ name: "starts_total", help: "Starts", registers: [own] }).inc();
  // Node's default metrics have such pairs.
  new Gauge({ name: "handles", help: "By kind", registers: [own] }).set(1);
  new Gauge({ name: "handles_total", help: "All", registers: [own] }).set(2);
  new Histogram({ name: "seconds", help: "Time", buckets: [1], registers: [other] }).observe(2);
  const pageIn = (format: "prometheus" | "openmetrics") =>
    metricsPage({ format, text: "gateway 1\n" }, [own, other]);

  const plain = await pageIn("prometheus");
  t.equal(plain.type, Registry.PROMETHEUS_CONTENT_TYPE);
  t.match(
    plain.body,
    /^gateway 1\n.*# TYPE starts_total counter\nstarts_total\{node="n1"\} 1\n.*seconds_sum 2/s,
  );
  t.notMatch(plain.body, "# EOF");

  const open = await pageIn("openmetrics");
  t.equal(open.type, Registry.OPENMETRICS_CONTENT_TYPE);
  t.same(
    open.body.split("\n").filter((line) => !line.startsWith("# HELP")),
    [
      "gateway 1",
      "# TYPE starts counter",
      'starts_total{node="n1"} 1',
      "# TYPE handles gauge",
      'handles{node="n1"} 1',
      "# TYPE handles_total gauge",
      'handles_total{node="n1"} 2',
      "# TYPE seconds histogram",
      'seconds_bucket{le="1"} 0',
      'seconds_bucket{le="+Inf"} 1',
      "seconds_sum 2",
      "seconds_count 1",
      "# EOF",
      "",
    ],
  );
  t.same(await pageIn("prometheus"), plain, "OpenMetrics has renamed no counter");
});
