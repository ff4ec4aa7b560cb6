/**
 * If a transaction with one snapshot has only read reference tables on its first shard, no key has chosen that shard. It
 * may then begin again on another one, if that shows the same rows in those tables. So it doesn't become a distributed one.
 */

import { failure } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";

export type ReadCopies = { readonly rowTypes: string; readonly digest: string };

export const readsNoTable = ({ rowTypes }: ReadCopies): boolean => rowTypes === "{}";

export const copiesHaveChanged = failure({
  code: "40001",
  message: "could not serialize access: a reference table has changed since this transaction read it",
  hint: "Repeat the transaction.",
});

/** Undefined: the transaction must stay on this shard. */
export async function copiesReadOn(shardSession: ShardSession): Promise<ReadCopies | undefined> {
  const [[rowTypes, digest] = []] = await shardSession.ask(
    "SELECT t, quorate.digest_copies(t) FROM quorate.read_copies() t",
  );
  return typeof digest === "string" && /^\{[\d,]*\}$/.test(rowTypes ?? "")
    ? { rowTypes: rowTypes as string, digest }
    : undefined;
}

export async function requireSameCopies(
  shardSession: ShardSession,
  { rowTypes, digest }: ReadCopies,
): Promise<void> {
  const [[found] = []] = await shardSession.ask(`SELECT quorate.digest_copies('${rowTypes}')`);
  if (found !== digest) {
    throw copiesHaveChanged;
  }
}
