/**
 * The two formats of /metrics. Only OpenMetrics has exemplars. Pure.
 *
 * prom-client can't do this, because a gateway's metrics arrive from its threads and its process as finished text.
 */
export function exposition(text: string, accept: string): { type: string; body: string } {
  // Without traces nothing changes for scrapers.
  if (
    !text.includes("quorate_gateway_spans_total") ||
    !/application\/openmetrics-text(?![^,]*;\s*q=0(\.0*)?\s*(,|$))/.test(accept)
  ) {
    return {
      type: "text/plain; version=0.0.4; charset=utf-8",
      body: text.replace(/ # \{trace_id="\w+"\} \S+ \S+$/gm, ""),
    };
  }
  // The name of a counter's family lacks "_total". A gauge keeps its whole name.
  const counters = new Set(text.matchAll(/^# TYPE (\w+) counter$/gm).map(([, name]) => name));
  const families = text.replace(/^# (?:HELP|TYPE) (\w+)/gm, (head, name) =>
    counters.has(name) ? head.replace(/_total$/, "") : head,
  );
  return {
    type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
    body: `${families.replace(/^\n/gm, "")}# EOF\n`,
  };
}
