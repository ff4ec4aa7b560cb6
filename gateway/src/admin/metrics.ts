/** The worker's counters for /metrics, made when they are asked for: nothing is paid on the hot path. */

import type { MetricsFormat } from "@quorate/common";
import type { Pool } from "../backend/pool.ts";
import { fingerprintName, type Query } from "../backend/query.ts";
import type { NodeUse } from "../budget/node-limits.ts";
import { type AddMetric, one, renderMetrics, type Sample } from "../stats/metrics-text.ts";
import { clustersOf } from "./clusters.ts";
import type { AdminHost } from "./host.ts";

/** More would be too many series: SHOW QUERIES has them all. */
const hottestShown = 20;

const shardLabel = (shard: string | undefined): Sample["labels"] => (shard === undefined ? {} : { shard });

const prefix = "quorate_gateway_";
const latencyMetric = "quorate_gateway_request_seconds";

export const metricsText = (worker: AdminHost, format: MetricsFormat = "prometheus"): string =>
  renderMetrics(format, prefix, { worker: worker.options.workerId }, (add) => {
    for (const addSome of [addCounts, addShards, addPools, addQueries, addSpans, addLatency]) {
      addSome(worker, add);
    }
  });

function addCounts(worker: AdminHost, add: AddMetric): void {
  const { tally } = worker.shared;
  add("connections_total", "counter", "Clients that logged in.", one(tally.connections));
  add("logins_failed_total", "counter", "Logins that failed.", one(tally.loginsFailed));
  add(
    "follower_reads_total",
    "counter",
    "Transactions for which a follower was chosen.",
    one(tally.followerReads),
  );
  add(
    "server_connections_total",
    "counter",
    "Connections to servers that were begun, by their transport and route.",
    (worker.options.transport.serverConnections?.all ?? []).map(({ count, ...labels }) => ({
      labels,
      value: count,
    })),
  );
  add("clients", "gauge", "Clients that are connected.", one(worker.clients.size));
  add(
    "statements",
    "gauge",
    "Texts of prepared statements that are remembered.",
    one(worker.pools.statements.size),
  );
  add(
    "statements_parsed_total",
    "counter",
    "Texts that needed the parser.",
    one(worker.pools.facts.counts.parses),
  );
}

function addShards(worker: AdminHost, add: AddMetric): void {
  const { tally } = worker.shared;
  const clusters = clustersOf(worker);
  if (worker.shards !== undefined) {
    add(
      "shard_has_leader",
      "gauge",
      "1 if the gateway knows a leader of the shard.",
      clusters.map(({ name, shared }) => ({
        labels: shardLabel(name),
        value: Number(shared.options.leaders.view.leader !== undefined),
      })),
    );
    add(
      "shard_commits_total",
      "counter",
      "Commits of transactions on several shards, by what the client was told.",
      Object.entries(tally.shardCommits).map(([outcome, value]) => ({ labels: { outcome }, value })),
    );
    add(
      "late_snapshots_total",
      "counter",
      "Attempts at one snapshot over several shards that came too late.",
      [{ labels: {}, value: tally.lateSnapshots }],
    );
    add("calls_total", "counter", "Statements that functions and triggers have run on other shards.", [
      { labels: {}, value: tally.calls },
    ]);
    tally.feeds.report(add);
  }
}

function addPools(worker: AdminHost, add: AddMetric): void {
  const clusters = clustersOf(worker);
  const perPool = (value: (pool: Pool) => number): Sample[] =>
    clusters.flatMap(({ name, pools }) =>
      [...pools.values()].map((pool) => ({
        labels: {
          database: pool.account.database,
          user: pool.account.user,
          node: pool.node ?? "leader",
          ...shardLabel(name),
        },
        value: value(pool),
      })),
    );
  add(
    "pool_clients",
    "gauge",
    "Clients of a pool.",
    perPool((pool) => pool.account.clients),
  );
  add(
    "pool_waiting",
    "gauge",
    "Clients that wait for a server connection.",
    perPool((pool) => pool.waitingCount + pool.host.turns.waitingFor(pool)),
  );
  add(
    "pool_servers",
    "gauge",
    "Server connections of a pool.",
    perPool((pool) => pool.servers.size),
  );
  add(
    "pool_idle",
    "gauge",
    "Idle server connections of a pool.",
    perPool((pool) => pool.idle.length),
  );
}

function addQueries(worker: AdminHost, add: AddMetric): void {
  const hottest = worker.pools.queries.hottest().slice(0, hottestShown);
  const perQuery = (value: (query: Query) => number): Sample[] =>
    hottest.map((query) => ({
      labels: { query: fingerprintName(query.fingerprint), database: query.database },
      value: value(query),
    }));
  add(
    "query_calls_total",
    "counter",
    `Executions, of the ${hottestShown} queries that took the most time.`,
    perQuery((query) => query.calls),
  );
  add(
    "query_seconds_total",
    "counter",
    "Their time on servers.",
    perQuery((query) => query.totalMs / 1000),
  );
  add(
    "query_rows_total",
    "counter",
    "Rows that they gave.",
    perQuery((query) => query.rows),
  );
  add(
    "query_bytes_total",
    "counter",
    "Size of these rows.",
    perQuery((query) => query.bytes),
  );
  add(
    "query_errors_total",
    "counter",
    "Executions that failed.",
    perQuery((query) => query.errors),
  );
}

function addSpans(worker: AdminHost, add: AddMetric): void {
  const tracer = worker.options.tracing?.tracer;
  if (tracer !== undefined) {
    const spans = Object.entries(tracer.spans).map(([outcome, value]) => ({ labels: { outcome }, value }));
    add("spans_total", "counter", "Spans of traces, by what became of them.", spans);
  }
}

function addLatency(worker: AdminHost, add: AddMetric): void {
  const { latency } = worker.shared.tally;
  const exemplars = worker.options.tracing?.tracer?.exemplars;
  const buckets: Sample[] = [];
  let sum = 0;
  for (let bucket = 0; bucket < latency.counts.length; bucket++) {
    sum += latency.counts[bucket] as number;
    if (bucket % 4 === 0 && bucket < 112) {
      const le = (latency.upperMs(bucket) / 1000).toPrecision(4);
      buckets.push({ suffix: "_bucket", labels: { le }, value: sum, exemplar: exemplars?.get(bucket) });
    }
  }
  add(latencyMetric.slice(prefix.length), "histogram", "From a request's arrival to its last byte.", [
    ...buckets,
    { suffix: "_bucket", labels: { le: "+Inf" }, value: latency.count },
    { suffix: "_sum", labels: {}, value: latency.sumMs / 1000 },
    { suffix: "_count", labels: {}, value: latency.count },
  ]);
}

/** Shares of servers' connections; the same for all workers. */
export function leaseMetrics(
  nodes: readonly (NodeUse & { readonly shard?: string | undefined })[],
  format: MetricsFormat,
): string {
  const gauges = [
    ["lease_connections", "Connections to a node that this gateway may have.", "limit"],
    ["lease_used", "Connections to a node that are open or being opened.", "open"],
    ["lease_wanted", "Connections to a node that there is use for.", "wants"],
  ] as const;
  return renderMetrics(format, prefix, {}, (add) => {
    for (const [name, help, field] of gauges) {
      const samples = nodes.map((each) => ({
        labels: { node: each.node, ...shardLabel(each.shard) },
        value: each[field],
      }));
      add(
        name,
        "gauge",
        help,
        samples.filter(({ value }) => Number.isFinite(value)),
      );
    }
  });
}
