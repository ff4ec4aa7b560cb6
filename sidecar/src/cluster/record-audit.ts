/** Writes each change of the cluster's record into the audit trail, with the name of the operator who has asked for it. */
import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { recordChanges } from "@quorate/config/record-changes.ts";
import type { NodeStatus } from "@quorate/proto";
import type { AuditEvent } from "@quorate/proto/coordination/events.ts";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import { Peers } from "../backup/peers.ts";

/** It leaves room for JSON's escapes in the largest event that a node stores. */
const maxOutcomeLength = 10_000;

const calls = new AsyncLocalStorage<{ operator: string | undefined }>();

/** The operator whose request this code serves, as the node has authenticated it. */
export const askingOperator = (): string | undefined => calls.getStore()?.operator;

export function withOperators(handlers: OperationHandlers): OperationHandlers {
  const wrapped = Object.entries(handlers).map(([name, handler]) => [
    name,
    async (request: never, signal: AbortSignal, operator?: string) => {
      const call = { operator };
      try {
        return await calls.run(call, () => handler(request, signal));
      } finally {
        // A timer that the request has started inherits the context, but works for the node itself.
        call.operator = undefined;
      }
    },
  ]);
  return Object.fromEntries(wrapped);
}

/** One event for each field. It doesn't wait for the other nodes. */
export async function auditChange(
  before: ClusterRecord,
  after: ClusterRecord,
  {
    operator,
    status,
    keep,
  }: { operator: string | undefined; status: NodeStatus; keep: (line: string) => Promise<void> },
): Promise<void> {
  const lines = [...Map.groupBy(recordChanges(before, after), ({ field }) => field)].map(
    ([field, changes]) => {
      const outcome = changes.map(({ text }) => text).join("; ");
      const event: AuditEvent = {
        id: `change-${randomBytes(6).toString("hex")}`,
        at: new Date().toISOString(),
        by: operator ?? status.node,
        kind: "change",
        row: field === "job" ? field : `${field}_changed`,
        reason: operator === undefined ? "decided by the leader" : "requested by an operator",
        outcome: outcome.length > maxOutcomeLength ? `${outcome.slice(0, maxOutcomeLength)}…` : outcome,
        ok: !outcome.startsWith("failed:"),
        durationMs: 0,
      };
      return JSON.stringify(event);
    },
  );
  const peers = new Peers();
  void Promise.all(lines.map((line) => peers.tell(status, line))).finally(() => peers.close());
  await Promise.all(lines.map(keep));
}
