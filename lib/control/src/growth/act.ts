/** Carries out an action of automatic growth. Each one may be interrupted, because the next decision sees what is done. */
import { randomUUID } from "node:crypto";
import type { GrowthSettings } from "@quorate/config/growth.ts";
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { Target } from "../deployment/target.ts";
import { perform } from "../operations/index.ts";
import { reporter } from "../report.ts";
import { makePointWithin } from "../shards/points.ts";
import { askHome, askLeader, beginWorkflow } from "../workflows/records.ts";
import { type Action, workflowName } from "./decide/facts.ts";
import { isReversedSql } from "./observe.ts";

const pointTimeoutMs = 120_000;

/** A restored cluster has the record of its original's workflow, which would keep the name for ever. */
const forgetCopiedSql =
  "delete from quorate.workflow_records where name = $1 and identifier <> (pg_control_system()).system_identifier";

const checkMovable = (home: Deployment, database: string) =>
  askHome(home, database, "select quorate.check_reshard(null, '{}')");

/** It does nothing if a person has given an order in the meantime. */
async function order(home: Deployment, kind: OrderKind, options: object = {}): Promise<void> {
  const sql = `select quorate.order_workflow(name, $2, $3) from quorate.workflow_records
    where name = $1 and answer_number = order_number and order_kind is distinct from 'reverse' and state in ('following', 'switched')
      and not ${isReversedSql}`;
  await askLeader(home, sql, workflowName, kind, JSON.stringify(options));
}

export async function act(
  home: Deployment,
  target: Target,
  action: Action,
  settings: GrowthSettings,
): Promise<void> {
  switch (action.kind) {
    case "add shard": {
      await (action.database && checkMovable(home, action.database));
      // An earlier job may finish the last shard meanwhile. Without its name, this would then add one more.
      const name = action.database === undefined ? home.file.shards?.at(-1) : undefined;
      const caller = { kind: "program", id: randomUUID(), by: "automatic growth" } as const;
      // "quorate reshard auto on" has asked for this consent.
      await perform("shard add", target, { acceptLimits: true, ...(name && { name }) }, reporter(), caller);
      return;
    }
    case "start": {
      const { database, change, summary } = action;
      await checkMovable(home, database);
      await askLeader(home, "create extension if not exists quorate_workflows");
      await askLeader(home, forgetCopiedSql, workflowName);
      const spec = JSON.stringify({ database, change, givesWay: true });
      await beginWorkflow(
        home,
        settings,
        "quorate.start_workflow($1, 'reshard', $2, $3)",
        workflowName,
        summary,
        spec,
      );
      return;
    }
    case "switch":
      // A restore point proves that the backups have the copied rows. From the switch on, a migration may delete the old ones.
      await makePointWithin(home, pointTimeoutMs);
      return order(home, "switch", { mostPauseMs: settings.maxPauseMs, hasRestorePoint: true });
    case "compare":
      return order(home, "compare");
    case "complete":
      await makePointWithin(home, pointTimeoutMs);
      return order(home, "complete");
    default:
      return action satisfies never;
  }
}
