/** What the sidecar and the materializer both ask of the workflows' records (sql/quorate_workflows--1.0.sql). */

/** Not those that a restored cluster has from its original. */
export const unfinishedWorkflowsSql = (
  columns: string,
): string => `select ${columns} from quorate.workflow_records
  where state not in ('complete', 'cancelled') and identifier = (pg_control_system()).system_identifier`;
