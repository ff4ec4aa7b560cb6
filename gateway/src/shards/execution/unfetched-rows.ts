/**
 * The rows that a write has returned, but that its client has yet to fetch from the unnamed portal. Any request of the
 * gateway ends that portal on the shard. So if the write has left work to the gateway, the gateway first takes those rows.
 * That changes nothing else, because PostgreSQL runs a write to its end before it returns the first row.
 */
import { commandComplete, message, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import type { Node } from "libpg-query";
import { describe, execute, failure, noData, tagOf } from "../connections/messages.ts";
import { kindOf, writesInWith } from "../routing/statements.ts";
import { type Context, type Portal, portalOf } from "./context.ts";

const maxBytes = 32 * 1024 * 1024;

const tooLarge = failure({
  code: "54000",
  message: "this write returns more than 32 MB, which is too much to fetch in parts from the unnamed portal",
  hint: "Give the portal a name, or execute it without a limit of rows.",
});

/** The client's present statement has left its unnamed portal suspended, and a request of the gateway may follow. */
export async function keepUnfetchedRows(
  context: Pick<Context, "transactions" | "portals">,
  node: Node,
): Promise<void> {
  const [portal, transaction] = [portalOf(context, ""), context.transactions.current];
  if (portal?.kind !== "bound" || transaction === undefined) {
    return;
  }
  const { relocating, postponed } = transaction.reports;
  const hasWork = transaction.hasFarWork || transaction.hasErrands || relocating.length + postponed.size > 0;
  if (!hasWork || !(/^(Insert|Update|Delete|Merge)Stmt$/.test(kindOf(node)) || writesInWith(node))) {
    return;
  }
  const rows: Buffer[] = [];
  let [bytes, description] = [0, noData];
  const hear = (each: Buffer): void => {
    bytes += each.length;
    description = each[0] === be.rowDescription ? each : description;
    void (each[0] === be.dataRow && bytes <= maxBytes && rows.push(each));
  };
  const request = Buffer.concat([describe("P", ""), execute("", 0), syncBytes]);
  const answer = await portal.shardSession.request(request, { hear });
  if (answer.error !== undefined || bytes > maxBytes) {
    throw answer.error ?? tooLarge;
  }
  const verb = tagOf(answer.end).replace(/ \d+$/, "");
  context.portals.set("", { kind: "held", description, transaction, rows: rows.reverse(), verb });
}

/** The same for a statement of the fast path, which knows only its text. */
export async function keepRowsOfFastPath(context: Context): Promise<void> {
  const [statement] = (await context.texts.statementsOf(context.transactions.statement.text)) ?? [];
  await (statement && keepUnfetchedRows(context, statement.node));
}

/** The message Execute. As in PostgreSQL, the tag counts only the rows of this fetch. */
export function fetchHeldRows(
  { client }: Pick<Context, "client">,
  { rows, verb }: Extract<Portal, { kind: "held" }>,
  limit: number,
): void {
  const fetched = rows.splice(limit > 0 ? -limit : 0).reverse();
  for (const row of fetched) {
    client.send(row);
  }
  const isSuspended = limit > 0 && fetched.length === limit;
  client.send(isSuspended ? message(be.portalSuspended) : commandComplete(`${verb} ${fetched.length}`));
}
