/** A switch without the old server, which is dead or hangs. What it hasn't sent is lost, and so is the way back. */
import { codeOf, messageOf } from "@quorate/common";
import type pg from "pg";
import type { Forced, Turn } from "../mover.ts";
import { withSession } from "../server.ts";
import { Ledger } from "../stream/ledger.ts";
import { formatLsn } from "../stream/lsn.ts";
import { sqlName } from "../stream/plan.ts";
import { mark, streamName } from "../stream/slots.ts";
import { listed, namesWhere } from "./catalog.ts";
import { changeRecordSql, readRecord } from "./record.ts";
import { routeSql } from "./route.ts";
import { catchUpSequences } from "./sequences.ts";
import type { Import } from "./sides.ts";

const maxAnswerMs = 10_000;

const unreachable =
  /^E(CONNREFUSED|CONNRESET|CONNABORTED|PIPE|TIMEDOUT|(HOST|NET)(UNREACH|DOWN)|NOTFOUND|AI_AGAIN)$/;
/** It starts or stops, is a standby, its disk is full or broken, or the database is gone or admits nobody. */
const servesNobody = /^(57P0[1-4]|25006|53100|58...|XX...|3D000|55000)$/;
/** These errors of pg have no code. */
const hungUp = /^(Connection terminated|timeout expired)/;

/** After any other error, such as a refused password or certificate, the application may well go on writing there. */
function showsLoss(error: unknown): boolean {
  const code = codeOf(error) ?? "";
  return (
    error instanceof Error &&
    (unreachable.test(code) ||
      servesNobody.test(code) ||
      hungUp.test(error.message) ||
      showsLoss(error.cause))
  );
}

/** `isLost`: nobody else can commit there either, as far as we can tell. */
type Absence = { readonly why: string; readonly isLost: boolean };

/** Undefined: it commits. A server whose disk or synchronous standby hangs still answers reads. */
export async function whyOldIsAway(it: Import, turn: Turn): Promise<Absence | undefined> {
  const late = AbortSignal.timeout(maxAnswerMs);
  try {
    await withSession(it.old.server, AbortSignal.any([turn.signal, late]), mark);
    return undefined;
  } catch (error) {
    turn.signal.throwIfAborted();
    return late.aborted
      ? { why: `${it.old.server.name} hasn't answered in ${maxAnswerMs / 1000} s`, isLost: true }
      : { why: messageOf(error), isLost: showsLoss(error) };
  }
}

/** The ledger knows better than the workflow's state: a turn may have ended right after it had emptied the copy. */
async function positionOfWholeCopy(it: Import, here: pg.Client, turn: Turn): Promise<string | undefined> {
  const { tables, serving } = await readRecord(it, here, "tables", "serving");
  const claim = { id: it.id, stream: streamName(it.id, serving.since, 0), turn: turn.number };
  const { position, copied } = await Ledger.claim(here, { schema: it.schema, name: "ledger" }, claim);
  const isWhole = tables
    .map((table) => copied.get(sqlName(table)))
    .every((part) => part && part.upTo === undefined);
  return position !== undefined && isWhole ? formatLsn(position) : undefined;
}

export async function forceSwitch(it: Import, turn: Turn): Promise<Forced> {
  turn.doing(`asking whether ${it.old.server.name} answers`);
  const absence = await whyOldIsAway(it, turn);
  if (absence === undefined) {
    return { kind: "needless" };
  }
  const { why, isLost } = absence;
  if (!isLost) {
    const text =
      `the old server isn't lost, and would go on taking writes: ${why}. ` +
      'Fix that (a new password needs "quorate workflow password"), or stop the old server';
    return { kind: "refused", text };
  }
  return withSession(it.new.server, turn.signal, async (here): Promise<Forced> => {
    const position = await positionOfWholeCopy(it, here, turn);
    if (position === undefined) {
      return { kind: "refused", text: "the copy had to begin again, and is incomplete" };
    }
    await it.new.gate.emptyUnlogged(here, turn, {});
    const views = await namesWhere(here, "c.relkind = 'm'");
    const notes = [
      `The switch was forced, because ${why}. There is no way back.`,
      `What it has committed after the WAL position ${position} is missing here. So are its unlogged rows, and changes of its definitions.`,
      ...(await catchUpSequences(here, turn)),
      ...(views.length > 0
        ? [`Refresh these materialized views, which may be as old as the copy: ${listed(views)}.`]
        : []),
    ];
    const serving = { side: "new", since: turn.number, forced: notes } as const;
    await it.new.gate.inTurn(here, turn, `${changeRecordSql(it, { serving })}; ${routeSql(it, "new")}`);
    it.logger.warn({ why, position }, "the switch was forced");
    return { kind: "done" };
  });
}
