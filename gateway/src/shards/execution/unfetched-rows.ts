/**
 * The rows that a write has returned, but that its client has yet to fetch from the unnamed portal. Any request of the
 * gateway ends that portal on the shard. So if the write has left work to the gateway, the gateway first takes those rows.
 * That changes nothing else, because PostgreSQL runs a write to its end before it returns the first row.
 */
import { commandComplete, message, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { execute, failure, tagOf } from "../connections/messages.ts";
import { kindOf, writesInWith } from "../routing/statements.ts";
import { type Context, type End, type Portal, portalOf, type Work } from "./context.ts";

const maxBytes = 32 * 1024 * 1024;

const tooLarge = failure({
  code: "54000",
  message: "this write returns more than 32 MB, which is too much to fetch in parts from the unnamed portal",
  hint: "Give the portal a name, or execute it without a limit of rows.",
});

/** `end`: of the statement's first Execute. */
export async function keepUnfetchedRows(
  context: Pick<Context, "transactions" | "portals">,
  { statement: { node }, binding, last }: Work,
  end: End,
): Promise<void> {
  if (end?.[0] !== be.portalSuspended || binding?.portal !== "") {
    return;
  }
  const [portal, transaction] = [portalOf(context, ""), context.transactions.current];
  if (portal?.kind !== "bound" || transaction === undefined || (last && !transaction.explicit)) {
    return;
  }
  const { relocating, postponed } = transaction.reports;
  const hasWork = transaction.hasFarWork || transaction.hasErrands || relocating.length + postponed.size > 0;
  if (!hasWork || !(/^(Insert|Update|Delete|Merge)Stmt$/.test(kindOf(node)) || writesInWith(node))) {
    return;
  }
  const rows: Buffer[] = [];
  let bytes = 0;
  const hear = (each: Buffer): void => {
    bytes += each.length;
    void (each[0] === be.dataRow && bytes <= maxBytes && rows.push(each));
  };
  const answer = await portal.shardSession.request(Buffer.concat([execute("", 0), syncBytes]), { hear });
  if (answer.error !== undefined || bytes > maxBytes) {
    throw answer.error ?? tooLarge;
  }
  const verb = tagOf(answer.end).replace(/ \d+$/, "");
  context.portals.set("", { kind: "held", binding, transaction, rows: rows.reverse(), verb });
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
