/** The two formats of /metrics. Only OpenMetrics has exemplars. Pure. */
export function exposition(text: string, accept: string): { type: string; body: string } {
  if (!/application\/openmetrics-text(?![^,]*;\s*q=0(\.0*)?\s*(,|$))/.test(accept)) {
    return { type: "text/plain; version=0.0.4", body: text.replace(/ # \{trace_id="\w+"\} \S+ \S+$/gm, "") };
  }
  return {
    type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
    body: `${text.replace(/^(# (?:HELP|TYPE) \w+)_total /gm, "$1 ")}# EOF\n`,
  };
}
