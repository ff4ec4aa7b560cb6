/** The two formats of /metrics. Only OpenMetrics has exemplars, so it is served only while traces are on. Pure. */

export const metricsFormats = ["prometheus", "openmetrics"] as const;
export type MetricsFormat = (typeof metricsFormats)[number];

export const metricsContentTypes = {
  prometheus: "text/plain; version=0.0.4; charset=utf-8",
  openmetrics: "application/openmetrics-text; version=1.0.0; charset=utf-8",
} as const;

/** `accept` is the header of a scraper's request. */
export const acceptedMetricsFormat = (accept = ""): MetricsFormat =>
  /application\/openmetrics-text(?![^,]*;\s*q=0(\.0*)?\s*(,|$))/.test(accept) ? "openmetrics" : "prometheus";
