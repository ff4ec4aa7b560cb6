/** What operators see of a fleet. Metrics name no tenant, so their number is fixed; the console has the details. */

import type { MetricsFormat } from "@quorate/common";
import { answerCommand } from "../admin/commands.ts";
import { one, renderMetrics } from "../stats/metrics-text.ts";
import type { Answered } from "../stats/table.ts";
import { show } from "../stats/table.ts";
import type { Fleet } from "./fleet.ts";
import type { OpenTenant } from "./open-tenant.ts";

const serversOf = ({ worker }: OpenTenant): number => worker.options.counters.total("servers");
const waitingOf = ({ worker }: OpenTenant): number =>
  [...worker.pools.values()].reduce((sum, pool) => sum + pool.waitingCount, 0);
const leaderOf = ({ worker }: OpenTenant): string | null => worker.options.leaders.view.leader?.node ?? null;

export function fleetMetrics(
  { follower, open, pendingLogins, rounds, clients, totals }: Fleet,
  format: MetricsFormat,
): string {
  const sum = (of: (tenant: OpenTenant) => number) =>
    [...open.values()].reduce((all, each) => all + of(each), 0);
  const rows: [string, string, number][] = [
    ["tenants", "Tenants in the map.", follower.map.tenants.size],
    ["map_age_seconds", "Since the map was last read.", follower.ageMs / 1000],
    ["open_tenants", "Tenants that this gateway watches.", open.size],
    [
      "stalled_tenants",
      "Tenants whose clients wait for a leader.",
      sum((each) => Number(leaderOf(each) === null && waitingOf(each) > 0)),
    ],
    ["clients", "Clients of all tenants.", clients],
    ["servers", "Server connections of all tenants.", totals.servers],
    ["waiting", "Requests that wait for a server connection.", sum(waitingOf)],
    [
      "unproved_wakes",
      "Tenants opened or woken in the last minute without a successful login.",
      pendingLogins.advances.size,
    ],
    ["held_logins", "Logins that wait because of these.", pendingLogins.waiting],
    ["rounds_total", "Rounds in which busy tenants took turns.", rounds.count],
    ["too_heavy_total", "Connections ended because of fleet.memoryBytes.", totals.tooHeavy],
    ["refused_unknown_total", "Logins with a name that isn't in the map.", pendingLogins.refused.unknown],
    ["refused_wakes_total", "Logins that were held for too long.", pendingLogins.refused.wakes],
    ["refused_clients_total", "Logins beyond a limit of clients.", pendingLogins.refused.clients],
  ];
  return renderMetrics(format, "quorate_gateway_fleet_", {}, (add) => {
    for (const [name, help, value] of rows) {
      add(name, name.endsWith("_total") ? "counter" : "gauge", help, one(value));
    }
  });
}

export function fleetCommand({ open, home }: Fleet, words: readonly string[]): Answered {
  const [first = "", second, third = ""] = words.map((word) => word.toUpperCase());
  if (first === "SHOW" && second === "TENANTS") {
    const busiest = [...open.values()].sort((a, b) => b.meter.share.usedMs - a.meter.share.usedMs);
    return show(
      ["tenant", "leader", "clients", "servers", "waiting", "busy_ms"],
      busiest.map((each) => [
        each.entry.name,
        leaderOf(each),
        each.clients,
        serversOf(each),
        waitingOf(each),
        Math.round(each.meter.share.usedMs),
      ]),
    );
  }
  // Such an order would end when its tenant is closed.
  const verb = first === "TENANT" ? third : first;
  if (["PAUSE", "RESUME", "BAN", "UNBAN"].includes(verb)) {
    return {
      error: `a fleet's gateway has no ${verb}`,
      code: "0A000",
      hint: "Change the tenant's limits in the map.",
    };
  }
  if (first !== "TENANT") {
    return answerCommand(home, words);
  }
  const tenant = open.get(words[1] ?? "");
  return tenant === undefined
    ? {
        error: `tenant "${words[1] ?? ""}" isn't open at this gateway`,
        hint: "SHOW TENANTS lists those that are.",
      }
    : answerCommand(tenant.worker, words.slice(2));
}
