/** What the nodes don't tell by themselves: sessions, workflows, warnings, and what the orchestrators think. */

import { hostPort } from "@quorate/common";
import { ownSession, readsWithoutProof } from "@quorate/common/postgres/local-sql.ts";
import { findNode, type Shard } from "@quorate/control/deployment/deployment.ts";
import { describeAll } from "@quorate/control/deployment/observe.ts";
import { lastingSocketOf } from "@quorate/control/deployment/superuser.ts";
import { growthOf } from "@quorate/control/growth/view.ts";
import type { Finding } from "@quorate/control/insight/live-types.ts";
import { doubtMs } from "@quorate/control/insight/status-findings.ts";
import { jobStatuses, presentJobs } from "@quorate/control/jobs/view.ts";
import { counted } from "@quorate/control/report.ts";
import { doubtsOf } from "@quorate/control/shards/status.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { opinions } from "@quorate/control/status/explain.ts";
import { securityNotes } from "@quorate/control/status/postgres-security.ts";
import { warningsOf } from "@quorate/control/status/versions.ts";
import { allWorkflows, hasEnded, type Workflow } from "@quorate/control/workflows/records.ts";
import { describeWorkflow, progressLine } from "@quorate/control/workflows/view.ts";
import type { Sessions, ShardDetails, WorkflowView } from "@quorate/web/api.ts";
import pg from "pg";
import { jobOfCluster } from "./job-list.ts";

const askTimeoutMs = 3_000;
const maxWorkflows = 50;

/** A leader writes the history file of its timeline when it begins its term. */
const factsSql = `select count(*)::int as open, count(*) filter (where state = 'active')::int as active,
    count(*) filter (where wait_event_type = 'Lock')::int as blocked,
    coalesce((pg_stat_file('pg_wal/' || lpad(upper(to_hex($1::bigint)), 8, '0') || '.history', true)).modification,
      pg_postmaster_start_time()) as since
  from pg_stat_activity where backend_type = 'client backend' and usename !~ '^quorate_'
    and application_name !~ '^quorate(?! rest$)'`;

/** One connection for each node, which ends by itself when nobody looks. */
const pools = new Map<string, pg.Pool>();

async function query<Row>(cluster: Shard, id: string, sql: string, values: unknown[] = []): Promise<Row[]> {
  const { socketDirectory: host, port } = await lastingSocketOf(cluster.file.cluster, findNode(cluster, id));
  const pool =
    pools.get(hostPort(host, port)) ??
    new pg.Pool({
      host,
      port,
      user: "postgres",
      database: "postgres",
      application_name: "quorate web",
      ssl: false,
      options: `${ownSession} ${readsWithoutProof} -c quorate.control=on -c statement_timeout=${askTimeoutMs}`,
      max: 1,
      idleTimeoutMillis: 15_000,
      connectionTimeoutMillis: askTimeoutMs,
      query_timeout: askTimeoutMs,
    }).on("error", () => undefined);
  pools.set(hostPort(host, port), pool);
  return (await pool.query(sql, values)).rows;
}

function workflowView(workflow: Workflow): WorkflowView {
  const { name, kind, state, copied_bytes: copied, total_bytes: total } = workflow;
  return {
    name,
    kind,
    state,
    percent: state === "copying" && total ? Math.min(100, Math.floor((100 * (copied ?? 0)) / total)) : null,
    progress: progressLine({ ...workflow, doing: null }),
    hasProblem: workflow.problem !== null || workflow.compared === "different",
    lines: describeWorkflow(workflow),
  };
}

async function workflowsOf(cluster: Shard, leader: string | null): Promise<WorkflowView[] | null> {
  const { cluster: name, shards = [name] } = cluster.file;
  if (shards[0] !== name) {
    return [];
  }
  const all =
    leader === null
      ? null
      : await allWorkflows(cluster, (sql) => query(cluster, leader, sql)).catch(() => null);
  return (
    all
      ?.toReversed()
      .sort((a, b) => Number(hasEnded(a)) - Number(hasEnded(b)))
      .slice(0, maxWorkflows)
      .map(workflowView) ?? null
  );
}

const findingOf = (severity: Finding["severity"], summary: string): Finding => ({
  severity,
  check: "status",
  summary,
  cause: null,
  command: "quorate status",
});

export async function detailsOf(cluster: Shard, picture: ClusterPicture): Promise<ShardDetails> {
  const { leader, term } = picture;
  const asked = picture.nodes
    .filter(({ id, streaming }) => streaming || id === leader)
    .map(async ({ id }) => {
      const rows = await query<Sessions & { since: Date }>(cluster, id, factsSql, [term]).catch(() => []);
      return rows.map(({ since, ...sessions }) => ({ id, since, sessions }));
    });
  const [facts, described, workflows, doubts] = await Promise.all([
    Promise.all(asked).then((each) => each.flat()),
    describeAll(cluster),
    workflowsOf(cluster, leader),
    cluster.file.shards && doubtsOf(cluster, leader),
  ]);
  const since = facts.find(({ id }) => id === leader)?.since.toISOString();
  const inDoubt = doubts?.length
    ? [`${counted(doubts.length, "transaction")} in doubt: ${doubts[0]?.why}`]
    : [];
  const warnings = warningsOf(picture, described);
  const isLong = (doubts ?? []).some(({ ageMs }) => ageMs >= doubtMs);
  const minor = securityNotes(described.map(({ versions }) => versions.postgres));
  return {
    name: picture.cluster,
    at: new Date().toISOString(),
    leading: since === undefined ? null : { term, since },
    sessions: Object.fromEntries(facts.map(({ id, sessions }) => [id, sessions])),
    warnings: [...inDoubt, ...warnings],
    findings: [
      ...inDoubt.map((line) => findingOf(isLong ? "critical" : "warning", line)),
      ...warnings.map((line) => findingOf(minor.includes(line) ? "notice" : "warning", line)),
    ],
    opinions: (await opinions(cluster, described)).map(({ orchestrator, answers, decisions }) => ({
      orchestrator,
      answers,
      decisions: decisions.map(({ kind, row, reason }) => ({ kind, row, reason })),
    })),
    workflows,
    growth: growthOf(described),
    jobs: jobStatuses(presentJobs(described)).map(jobOfCluster),
  };
}
