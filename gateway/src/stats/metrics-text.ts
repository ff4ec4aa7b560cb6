/**
 * Writes metrics in Prometheus's text format or in OpenMetrics, from numbers that the gateway has counted elsewhere.
 *
 * The other programs use prom-client. It doesn't serve here, because its histograms must observe each value themselves,
 * which would cost every request a lookup of labels. REST's threads count in shared memory, which it can't read either.
 */

import type { MetricsFormat } from "@quorate/common";

export type Labels = Readonly<Record<string, string | number>>;

export type Sample = {
  readonly labels: Labels;
  readonly value: number;
  /** Of a histogram: "_bucket", "_sum" or "_count". */
  readonly suffix?: string;
  /** In the syntax of OpenMetrics, with a space in front. */
  readonly exemplar?: string | undefined;
};

export type AddMetric = (name: string, type: string, help: string, samples: readonly Sample[]) => void;

export const one = (value: number): Sample[] => [{ labels: {}, value }];

/** Returns the text of the metrics that `collect` adds. Each gets the prefix, and the `common` labels before its own. */
export function renderMetrics(
  format: MetricsFormat,
  prefix: string,
  common: Labels,
  collect: (add: AddMetric) => void,
): string {
  const isOpenMetrics = format === "openmetrics";
  const lines: string[] = [];
  collect((short, type, help, samples) => {
    const name = prefix + short;
    const family = isOpenMetrics && type === "counter" ? name.replace(/_total$/, "") : name;
    lines.push(`# HELP ${family} ${help}\n# TYPE ${family} ${type}\n`);
    for (const { labels, value, suffix = "", exemplar = "" } of samples) {
      lines.push(
        `${name}${suffix}${labelText({ ...common, ...labels })} ${value}${isOpenMetrics ? exemplar : ""}\n`,
      );
    }
  });
  return lines.join("");
}

function labelText(labels: Labels): string {
  const parts = Object.entries(labels).map(
    ([name, value]) =>
      `${name}="${String(value).replaceAll("\\", "\\\\").replaceAll('"', '\\"').replaceAll("\n", "\\n")}"`,
  );
  return parts.length === 0 ? "" : `{${parts.join(",")}}`;
}
