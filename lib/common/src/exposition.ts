/** The two formats of /metrics. Only OpenMetrics has exemplars. Pure. */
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
  return {
    type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
    body: `${text.replace(/^(# (?:HELP|TYPE) \w+)_total /gm, "$1 ").replace(/^\n/gm, "")}# EOF\n`,
  };
}
