/**
 * The leader writes each job and each change of the record into the audit trail. These operations change the database
 * itself or issue a credential, so their command is written there. The nodes add the operator's name.
 */
import type { z } from "zod";
import type { Shard } from "../deployment/deployment.ts";

export const auditedOperations: ReadonlySet<string> = new Set([
  "role create",
  "role password",
  "database create",
  "database fix-ctype",
  "login allow",
  "login revoke",
  "certs operator",
  "certs renew",
  "restore --database",
]);

/** A failure is recorded too, because it may have come after the change. */
export async function audited<T>(
  cluster: Shard,
  { name, schema, input }: { name: string; schema: z.ZodObject; input: Record<string, unknown> },
  work: () => Promise<T>,
): Promise<T> {
  const startedMs = performance.now();
  let ok = false;
  try {
    const result = await work();
    ok = true;
    return result;
  } finally {
    const [{ recordEvent }, { commandOf }] = await Promise.all([
      import("../status/events.ts"),
      import("../jobs/view.ts"),
    ]);
    const command = commandOf(name.replace(/ --.*/, ""), schema, input, {});
    await recordEvent(cluster, {
      by: "operator",
      kind: "change",
      row: name.replace(/ .*/, ""),
      reason: "requested by an operator",
      outcome: `${ok ? "finished" : "failed"}: ${command}`,
      ok,
      durationMs: Math.round(performance.now() - startedMs),
    });
  }
}
