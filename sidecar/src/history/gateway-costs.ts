/** What the history keeps of the work of gateways. It is pure. */

import { sampleMs } from "@quorate/proto/history-figures.ts";
import type { Cost } from "@quorate/proto/history-operations.ts";
import { fingerprintName, type TenantUsage, type Usage } from "@quorate/proto/query-usage.ts";
import type { Figures } from "./interval.ts";

export type GatewayCosts = {
  readonly figures: Figures;
  readonly queries?: Cost[];
  readonly tenants?: Cost[];
};

/** Reads the numbers of clients from a gateway's metrics, which has a line for each worker and pool. */
export function clientFigures(metrics: string): Figures {
  const sum = (name: string): number =>
    [...metrics.matchAll(new RegExp(`^quorate_gateway_${name}(?:\\{.*\\})? (\\d+)$`, "gm"))].reduce(
      (total, [, value]) => total + Number(value),
      0,
    );
  return metrics === "" ? {} : { clients: sum("clients"), waitingClients: sum("pool_waiting") };
}

const maxQueries = 20;
const maxTenants = 10;

/** Readers rely on the first word: only what begins with "role" has no literal value. */
function tenantText({ kind, id, key, user, application }: TenantUsage): string {
  return kind === "client"
    ? `role ${user}${application ? `, application ${application}` : ""}`
    : `${kind} ${key ?? `with the hash ${fingerprintName(id)}`}`;
}

/** `usage` has accrued in `periodMs`. If that is much longer than a sample, only a sample's share of it counts. */
export function costsOf({ total, statements, tenants }: Usage, periodMs: number): GatewayCosts {
  const part = periodMs < 1.5 * sampleMs ? 1 : sampleMs / periodMs;
  const cost = (
    { database, calls, totalMs }: Usage["statements" | "tenants"][number],
    text: string,
  ): Cost => ({
    database: database.slice(0, 200),
    text: text.slice(0, 510),
    calls: Number((part * calls).toFixed(1)),
    ms: Number((part * totalMs).toFixed(2)),
  });
  const perSecond = (amount: number): number => (1_000 * part * amount) / sampleMs;
  return {
    figures: {
      statements: perSecond(total.calls),
      statementLoad: perSecond(total.totalMs / 1_000),
      errors: perSecond(total.errors),
    },
    queries: statements
      .slice(0, maxQueries)
      .map((each) => cost(each, each.text || fingerprintName(each.fingerprint))),
    tenants: tenants.slice(0, maxTenants).map((each) => cost(each, tenantText(each))),
  };
}
