/** The costliest queries, those that have become slower, and the heaviest tenants. */
import type { QueryInfo, QueryOrder, TenantInfo } from "@quorate/control/insight/queries-types.ts";
import { useState } from "preact/hooks";
import type { periodsMs } from "../insight.ts";
import { answered, nothing, useAnswer, type ViewProps } from "./answers.ts";
import { counted, duration, el, link, number, panel, percent, span } from "./parts.ts";
import { below, type Column, choice, inDatabase, share, statement, table } from "./table.ts";

type Period = keyof typeof periodsMs;

const periodNames: Readonly<Record<Period, string>> = {
  "1min": "Last minute",
  "5min": "Last 5 minutes",
  "15min": "Last 15 minutes",
  "1h": "Last hour",
};

const orderNames: Readonly<Record<QueryOrder, string>> = {
  time: "Total time",
  mean: "Mean time",
  p99: "99th percentile",
  calls: "Calls",
  rows: "Rows",
  errors: "Errors",
  "shard-calls": "Calls to other shards",
};

const errors = (count: number) => (count === 0 ? "0" : el("span.badge.bad", number(count)));

const queryView = ({ query, database, shards, running, runningMs }: QueryInfo) => [
  statement(query),
  below(
    inDatabase(database),
    shards.map(({ shard, calls }) => `${shard}: ${counted(calls, "call")}`).join(", "),
    running > 0 && `${number(running)} running now, for up to ${duration(runningMs)}`,
  ),
];

const queryColumns: readonly Column<QueryInfo>[] = [
  ["Query", "main", queryView],
  ["Share of time", "number", (query) => share(query.share, query.slowdown ? "warn" : "unsure")],
  ["Calls", "number", ({ calls }) => number(calls)],
  ["Mean", "number", ({ meanMs }) => duration(meanMs)],
  ["p50", "number", ({ p50Ms }) => duration(p50Ms)],
  ["p95", "number", ({ p95Ms }) => duration(p95Ms)],
  ["p99", "number", ({ p99Ms }) => duration(p99Ms)],
  ["Rows", "number", ({ rows }) => number(rows)],
  ["Errors", "number", (query) => errors(query.errors)],
];

function slowerView(query: QueryInfo) {
  const { slowdown } = query;
  return (
    slowdown &&
    el(
      ".culprit.warn",
      el(
        "h3",
        `Slower since about ${span(slowdown.sinceMs)} ago: ${duration(slowdown.beforeMs)} before, ${duration(slowdown.nowMs)} now`,
      ),
      queryView(query),
      el(
        "p.small",
        link("history", "The history"),
        " shows whether DDL, a setting or a leader change came just before.",
      ),
    )
  );
}

const summary = ({ total, periodMs }: { total: { calls: number; errors: number }; periodMs: number }) =>
  el(
    "p.muted",
    `${counted(total.calls, "statement")} and ${counted(total.errors, "error")} through the gateways in the last ${span(periodMs)}.`,
  );

export function Queries(props: ViewProps) {
  const [last, setLast] = useState<Period>("5min");
  const [order, setOrder] = useState<QueryOrder>("time");
  return panel(
    "The costliest queries",
    el(
      ".controls",
      choice("Period", last, periodNames, setLast),
      choice("Order by", order, orderNames, setOrder),
    ),
    answered(useAnswer(props, "queries", { last, sort: order }), (result) => [
      result.slower.slice(0, 5).map(slowerView),
      summary(result),
      table(result.queries, queryColumns) || nothing(result, "No query has run"),
    ]),
  );
}

function tenantView({ kind, key, database, shard, user, application }: TenantInfo) {
  return kind === "client"
    ? [el("b", application || "unnamed application"), below(`${user}@${database}`, "no tenant key")]
    : [el("b", key ?? "key hidden or unknown"), below(inDatabase(database), shard && `on ${shard}`)];
}

const hasGrown = ({ share, earlierShare }: TenantInfo): boolean =>
  earlierShare !== null && share >= 0.3 && share >= 2 * earlierShare;

const tenantColumns: readonly Column<TenantInfo>[] = [
  ["Tenant", "text", tenantView],
  ["Share of time", "number", (tenant) => share(tenant.share, hasGrown(tenant) ? "warn" : "unsure")],
  ["Earlier", "number", ({ earlierShare }) => (earlierShare === null ? "–" : percent(earlierShare))],
  ["Calls", "number", ({ calls }) => number(calls)],
  ["Mean", "number", ({ meanMs }) => duration(meanMs)],
  ["Errors", "number", (tenant) => errors(tenant.errors)],
  ["Its costliest query", "main", ({ topQuery }) => statement(topQuery?.query ?? null)],
];

export function Tenants(props: ViewProps) {
  const [last, setLast] = useState<Period>("5min");
  return panel(
    "The heaviest tenants",
    el(
      "p.muted",
      "A tenant is a shard key, or the value of a session's tenant setting or search_path. Other statements count for their application.",
    ),
    el(".controls", choice("Period", last, periodNames, setLast)),
    answered(useAnswer(props, "tenants", { last }), (result) => [
      summary(result),
      table(result.tenants, tenantColumns) || nothing(result, "No query has run"),
    ]),
  );
}
