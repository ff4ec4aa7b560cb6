/** What browsers are told about other origins. Credentials are never allowed for all of them. Pure. */
import type { Answer, Request } from "@quorate/rest";

const exposed =
  "Content-Encoding, Content-Location, Content-Profile, Content-Range, Content-Type, Date, Location, Preference-Applied, Range-Unit, Retry-After";

export function corsHeaders(origins: readonly string[], origin: string | undefined): Answer["headers"] {
  const headers: Answer["headers"] = origins.some((each) => each !== "*") ? [["Vary", "Origin"]] : [];
  if (origin !== undefined && origins.includes(origin)) {
    headers.push(["Access-Control-Allow-Origin", origin], ["Access-Control-Allow-Credentials", "true"]);
  } else if (origins.includes("*")) {
    headers.push(["Access-Control-Allow-Origin", "*"]);
  }
  return origin === undefined ? headers : [...headers, ["Access-Control-Expose-Headers", exposed]];
}

export function preflight(method: string, headers: Request["headers"]): Answer | undefined {
  if (method !== "OPTIONS" || !headers["origin"] || !headers["access-control-request-method"]) {
    return undefined;
  }
  return {
    status: 200,
    body: "",
    headers: [
      ["Access-Control-Allow-Methods", "GET, POST, PATCH, PUT, DELETE, OPTIONS, HEAD"],
      ["Access-Control-Allow-Headers", headers["access-control-request-headers"] ?? "Authorization"],
      ["Access-Control-Max-Age", "86400"],
    ],
  };
}
