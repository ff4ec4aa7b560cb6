/** Runs a statement that needs one shard, and notes what it leaves there. */
import type { ShardName } from "@quorate/sharding";
import { failure } from "../connections/messages.ts";
import type { Hear } from "../connections/shard-session.ts";
import { withoutOurObjects } from "../routing/schema-dumps.ts";
import { as, kindOf, type Planned } from "../routing/statements.ts";
import { markFor, marksParts } from "../transactions/waiting-triggers.ts";
import { type Context, type End, portalOf } from "./context.ts";
import { cursorName } from "./descriptions.ts";
import type { Instead, Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";

/** `isAnywhere`: every shard would give the same answer. */
export async function runOne(
  reply: Reply,
  { duties }: Planned,
  shard: ShardName,
  { guards, values }: Routed,
  instead?: Instead,
  isAnywhere = false,
  hear?: Hear,
): Promise<End> {
  const { context, work } = reply;
  const { transactions, names, shardSessions, portals } = context;
  const { node } = work.statement;
  const cursor = as(node, "DeclareCursorStmt");
  for (const name of [work.binding?.portal, cursor?.portalname && cursorName(cursor.portalname)]) {
    await (name && refuseIfOpen(context, name, shard));
  }
  const isOver = cursor === undefined && (work.binding === undefined || work.binding.limit === 0);
  const exports = duties.includes("export snapshot") && instead === undefined;
  const exported = exports ? await context.feeds.withExportedSnapshot(work.statement) : undefined;
  const shardSession = await transactions.enter(
    shard,
    guards,
    kindOf(node) === "LockStmt",
    !(isAnywhere && isOver),
  );
  const transaction = transactions.current;
  if (shard === shardSessions.home) {
    if (duties.includes("note definitions")) {
      names.temporaryMayChange();
    }
    if (duties.includes("note notifications")) {
      transaction?.marks.add("notifies");
    }
  }
  const waits = work.whole !== undefined && instead === undefined && marksParts(work, [shardSession]);
  const own = waits ? work.text + markFor(work) : exported;
  const text = duties.includes("leave our objects out") ? withoutOurObjects(work.statement.text) : own;
  const run = (): Promise<End> =>
    reply.run(shardSession, reply.inParts(text === undefined ? instead : { text }), hear);
  const keepsFeeds = duties.includes("keep feeds") && shard === shardSessions.home;
  const end = await (keepsFeeds
    ? context.feeds.runSlotCall(work.statement, values?.parameters ?? [], run)
    : run());
  if (duties.includes("note settings")) {
    transaction?.setsInCode(shardSession);
    transaction?.ranCode(shardSession);
  }
  if (cursor !== undefined) {
    const holds = ((cursor.options ?? 0) & withHold) !== 0;
    void (holds && transaction?.declaresHeld(shardSession, cursor.portalname ?? ""));
    portals.set(cursorName(cursor.portalname), {
      kind: "bound",
      shardSession,
      transaction: holds ? undefined : transaction,
    });
  }
  if (work.binding !== undefined && transaction !== undefined) {
    portals.set(work.binding.portal, { kind: "bound", shardSession, transaction });
  }
  return end;
}

/** Each shard knows only its own cursors. One that the gateway remembers may have ended with a savepoint. */
export async function refuseIfOpen(
  context: Pick<Context, "transactions" | "portals">,
  name: string,
  shard: ShardName,
): Promise<void> {
  const portal = portalOf(context, name);
  if (portal?.kind !== "bound" || portal.shardSession.shard === shard) {
    return;
  }
  const open = await (await context.transactions.visit(portal.shardSession.shard)).ask(
    "SELECT name FROM pg_catalog.pg_cursors",
  );
  const found = open.find(([each]) => cursorName(each ?? "") === name);
  if (found !== undefined) {
    throw failure({ code: "42P03", message: `cursor "${found[0]}" already exists` });
  }
}

/** CURSOR_OPT_HOLD in PostgreSQL's source. */
export const withHold = 0x20;
