/**
 * The logical slots of a founder, if the era may lack commits that their consumers have read. Each founder drops its own
 * before it reports its log. The first election needs every report, so no leader of the era ever has such a slot.
 */
import type { RecordedRecovery } from "@quorate/config/cluster-record.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ControlResult, FenceReport, Term } from "@quorate/consensus";
import { z } from "zod";
import { askPostgres } from "../cluster/cluster-settings.ts";
import type { ControlConnection, RequestLimits } from "../control-client.ts";

/** `report` is from a fence in that term. The era's first ruleset has the era's number as its version. */
export function mustDropSlots(
  recovery: RecordedRecovery | undefined,
  term: number,
  report: Pick<FenceReport, "ruleset" | "tailRulesets"> | undefined,
): boolean {
  const applied = report?.ruleset?.version ?? 0;
  if (recovery === undefined || recovery.isDone || term <= recovery.term || applied >= recovery.term) {
    return false;
  }
  const versions = [applied, ...(report?.tailRulesets ?? []).map(({ version }) => version)];
  const wasNotJudged = (version: number): boolean =>
    version > (recovery.judgedVersion ?? recovery.term) && version < recovery.term;
  return recovery.dropsSlots === true || versions.some(wasNotJudged);
}

/** Returns the failure, if there is one. */
export async function dropSlots(
  connection: ControlConnection,
  config: SidecarConfig,
  term: Term,
  limits: RequestLimits & { readonly timeoutMs: number },
): Promise<ControlResult | undefined> {
  const command = { cmd: "dropSlots", term, timeoutMs: Math.max(limits.timeoutMs, 1) } as const;
  const answer = await connection.request(command, z.unknown(), limits);
  if (answer.ok || answer.code !== "bad_request") {
    return answer.ok ? undefined : answer;
  }
  // A Postgres that has run since before an upgrade doesn't know the command.
  const slots = await askPostgres(config, "select from pg_replication_slots where slot_type = 'logical'");
  const { id } = config.node;
  const message = `${id} can't drop its logical slots until its Postgres has restarted: run "quorate node stop ${id} --force", and then "quorate node start ${id}"`;
  return slots.length === 0 ? undefined : { ok: false, code: "wrong_state", message };
}
