/** Compares the logs before one node of a quorum begins an era alone (lib/consensus/src/era-witnesses.ts). */
import { messageOf } from "@quorate/common";
import { type Era, formatLsn, parseLsn, term } from "@quorate/consensus";
import type { FencedLog } from "@quorate/consensus/era-witnesses.ts";
import { addressesOf, type NodeAddress } from "@quorate/proto/coordination/addresses.ts";
import { manage, type ReplyOf, type RequestOf } from "@quorate/proto/management.ts";
import { refuse } from "../cluster/record-store.ts";
import { eraIn, rulesetsIn } from "./recorded-era.ts";
import type { Planner } from "./recovery-plan.ts";
import { placesOf } from "./survey.ts";

/** A node that has just started may have to read much of its log. A later attempt finds that done. */
const fenceTimeoutMs = 20_000;

/** The founders, and then the witnesses. A local cluster's record has no nodes, so the applied ruleset counts, too. */
export function participantsOf({ node, recordStore }: Planner, era: Era): NodeAddress[] {
  const known = placesOf(recordStore.record, rulesetsIn(node.status().ruleset?.text));
  return [...addressesOf([era.first]), ...known.filter(({ id }) => era.witnesses?.includes(id))];
}

export async function readFencedLog(
  { node, recordStore }: Planner,
  request: RequestOf<"fencedLog">,
): Promise<ReplyOf<"fencedLog">> {
  if (eraIn(recordStore.record)?.term !== request.term) {
    throw refuse("it has stored another recovery, or none");
  }
  const limits = { timeoutMs: fenceTimeoutMs, signal: AbortSignal.timeout(fenceTimeoutMs) };
  const result = await node.commands.send({ cmd: "fence", term: term(request.term) }, limits);
  if (!result.ok || result.report === undefined) {
    throw refuse(result.ok ? "its Postgres hasn't read its log" : result.message);
  }
  const { position, ruleset, tailRulesets, lostUpTo } = result.report;
  if (lostUpTo !== undefined) {
    throw refuse("its WAL is damaged, and lacks commits that it has had");
  }
  const rulesets = [ruleset ?? [], tailRulesets].flat().map(({ text }) => text);
  return {
    term: position.term,
    lsn: formatLsn(position.lsn),
    rulesets,
    incarnation: node.status().incarnation,
  };
}

/** The founder's comes first. `stored` is the era that each participant has. */
export function readLogs(
  planner: Planner,
  era: Era,
  stored: ReadonlyMap<string, Era | undefined>,
): Promise<FencedLog[]> {
  const read = async ({ id, grpc }: NodeAddress): Promise<FencedLog> => {
    const log = await manage(grpc, "fencedLog", { term: era.term }, 2 * fenceTimeoutMs).catch(
      (error: unknown) => {
        throw new Error(
          `the log of ${id} can't be read: ${messageOf(error)}. If this lasts, run the command again`,
        );
      },
    );
    const lsn = parseLsn(log.lsn);
    if (lsn === null) {
      throw new Error(`${id} has answered with the position "${log.lsn}"`);
    }
    const position = { term: term(log.term), lsn };
    const incarnation = log.incarnation ?? null;
    return { id, position, incarnation, era: stored.get(id), rulesets: rulesetsIn(...log.rulesets) };
  };
  return Promise.all(participantsOf(planner, era).map(read));
}
