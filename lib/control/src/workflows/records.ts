/** The workflows of a cluster, as its leader has them (sql/quorate_workflows/). */

import { asCondition, withCondition } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Side, WorkflowState } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress, leaderNode } from "../deployment/observe.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";

export type Difference = {
  readonly table: string;
  readonly target: string;
  readonly sourceRows: number;
  readonly targetRows: number;
  readonly examples: readonly { readonly key: string; readonly is: string }[];
};

/** A row of the view quorate.workflows, and `last_failure`. */
export type Workflow = {
  readonly name: string;
  readonly kind: string;
  readonly summary: string;
  readonly state: WorkflowState;
  readonly serving: Side;
  readonly asked_to: string | null;
  readonly doing: string | null;
  readonly copied_bytes: number | null;
  readonly total_bytes: number | null;
  readonly bytes_per_second: number | null;
  readonly most_bytes_per_second: number | null;
  readonly spares_sources: boolean;
  readonly seconds_left: number | null;
  readonly changes_per_second: number | null;
  readonly lag_seconds: number | null;
  readonly compared: "equal" | "different" | null;
  readonly comparison: {
    readonly tables: number;
    readonly rows: number;
    readonly differences: readonly Difference[];
    readonly obstacle?: string;
  } | null;
  readonly pause_ms: number | null;
  readonly problem: string | null;
  readonly notes: readonly string[];
  readonly started_at: string;
  readonly one_way: boolean;
  readonly copied_again: { readonly at: string; readonly why: string } | null;
  /** Why the last answered command has failed. `command` is null once the next one has replaced it in the record. */
  readonly last_failure?: { readonly command: string | null; readonly why: string } | null;
};

export type Answered = {
  readonly workflow: Workflow;
  readonly order_number: number;
  readonly answer_number: number;
  readonly answer_done: boolean | null;
  readonly answer: string | null;
};

/** A spec may hold a password. Progress must be seen while a switch holds the application. */
const options = `${ownSession} -c quorate.control=on -c log_min_error_statement=panic -c log_statement=none`;

/** On the leader, of home if there are shards. The server's refusals come with their hints. */
export async function askHome<Row>(
  cluster: Shard,
  database: string,
  sql: string,
  ...values: string[]
): Promise<Row[]> {
  // The checks of a move or a reshard name the code that will be slower afterwards.
  const onNotice = ({ code, message }: Record<"code" | "message", string | undefined>): void =>
    void (code === "01Q01" && say(`cost: ${message}`));
  const rows = await withSocketOf(await leaderNode(cluster), (server) =>
    localQuery(server, sql, { applicationName: "quorate", database, options, values, onNotice }),
  ).catch((error: unknown) => {
    const isRefusal = error instanceof pg.DatabaseError && /^(0A|22|3D|3F|42|55)/.test(error.code ?? "");
    throw isRefusal
      ? cliErrors.error(
          "refused",
          [error.message, error.detail, error.hint].filter(Boolean).join("\n  "),
          withCondition(asCondition(error.dataType?.replace("quorate:", ""))),
        )
      : error;
  });
  return rows as Row[];
}

/** Where the records are. */
export const askLeader = <Row>(cluster: Shard, sql: string, ...values: string[]): Promise<Row[]> =>
  askHome(cluster, "postgres", sql, ...values);

/** What all verbs that start a workflow take. */
export type StartOptions = {
  readonly database?: string;
  readonly dryRun?: boolean;
  readonly throttle?: string;
  readonly wait?: boolean;
};

/** `call` begins a workflow, and returns its name. The throttle commits with it, so no byte is copied without. */
export async function beginWorkflow(
  cluster: Shard,
  { throttle = "off" }: StartOptions,
  call: string,
  ...values: string[]
): Promise<string> {
  await askLeader(cluster, "create extension if not exists quorate_workflows");
  const sql = `select name from ${call} name, quorate.throttle_workflow(name, nullif($${values.length + 1}, 'off'))`;
  const [row] = await askLeader<{ name: string }>(cluster, sql, ...values, throttle);
  // Its sidecar would notice by itself, but later.
  await manage(grpcAddress(await leaderNode(cluster)), "lookForWorkflows", {});
  return row?.name ?? "";
}

/** `most`: a size, "auto" or "off". */
export async function setThrottle(cluster: Shard, name: string, most: string): Promise<void> {
  await askLeader(cluster, "select quorate.throttle_workflow($1, nullif($2, 'off'))", name, most);
}

/** The view's `problem` is gone as soon as the streams follow again, but the answer to a failed switch stays. */
const workflowsSql = `(select v.*, case when not answer_done then json_build_object(
    'command', case when order_number = answer_number then order_kind end, 'why', answer) end as last_failure
  from quorate.workflows v join quorate.workflow_records using (name))`;

export async function allWorkflows(
  cluster: Shard,
  ask = (sql: string) => askLeader<Answered>(cluster, sql),
): Promise<Workflow[]> {
  if ((await ask("select from pg_extension where extname = 'quorate_workflows'")).length === 0) {
    return [];
  }
  const sql = `select to_json(w) as workflow from ${workflowsSql} w order by started_at`;
  return (await ask(sql)).map(({ workflow }) => workflow);
}

export const hasEnded = ({ state }: Workflow): boolean => state === "complete" || state === "cancelled";

export const findWorkflow = async (cluster: Shard, name: string | undefined): Promise<Workflow> =>
  chooseWorkflow(await allWorkflows(cluster), name);

/** Without a name: the only one that is under way. */
export function chooseWorkflow(all: readonly Workflow[], name: string | undefined): Workflow {
  const meant = all.filter((each) => (name === undefined ? !hasEnded(each) : each.name === name));
  const [found, another] = meant;
  if (found !== undefined && another === undefined) {
    return found;
  }
  const problem =
    name !== undefined
      ? `there is no workflow "${name}"`
      : found === undefined
        ? "no workflow is under way"
        : "several workflows are under way";
  const names = (found === undefined ? all : meant).map((each) => each.name).join(", ");
  throw cliErrors.error("no_workflow", names === "" ? problem : `${problem}: name one of ${names}`);
}

export async function lookAt(cluster: Shard, name: string): Promise<Answered> {
  const [row] = await askLeader<Answered>(
    cluster,
    `select to_json(w) as workflow, order_number, answer_number, answer_done, answer
     from ${workflowsSql} w join quorate.workflow_records using (name) where name = $1`,
    name,
  );
  if (row === undefined) {
    throw cliErrors.error("no_workflow", `there is no workflow "${name}"`);
  }
  return row;
}
