/** Loaded into a gateway by `node --import`: it reaches each Postgres through the port that QUORATE_DETOURS names. */
import { Shared } from "@quorate/gateway/shared.ts";

const detours: Record<number, number> = JSON.parse(process.env["QUORATE_DETOURS"] ?? "{}");
const { wayTo } = Shared.prototype;

Shared.prototype.wayTo = function (this: Shared, endpoint) {
  return wayTo.call(this, { ...endpoint, port: detours[endpoint.port] ?? endpoint.port });
};
