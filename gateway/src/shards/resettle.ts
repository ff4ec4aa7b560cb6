/**
 * A transaction with one snapshot stays on its first shard. If it has only read reference tables there, no key has chosen
 * that shard. It may then begin again on another one, if that shows the same rows in those tables.
 */
import type { Leg } from "./leg.ts";
import { Failure, failure } from "./messages.ts";

export type ReadCopies = { readonly rowTypes: string; readonly digest: string };

export const copiesHaveChanged = failure({
  code: "40001",
  message: "could not serialize access: a reference table has changed since this transaction read it",
  hint: "Repeat the transaction.",
});

/** Undefined: the transaction must stay on this shard. */
export async function copiesReadOn(leg: Leg): Promise<ReadCopies | undefined> {
  const [[rowTypes, digest] = []] = await leg
    .ask("SELECT t, quorate.digest_copies(t) FROM quorate.read_copies() t")
    .catch((error: unknown) => {
      // Version 1.0 of the extension lacks these functions.
      if (error instanceof Failure && error.code === "42883") {
        return [];
      }
      throw error;
    });
  return typeof digest === "string" && /^\{[\d,]*\}$/.test(rowTypes ?? "")
    ? { rowTypes: rowTypes as string, digest }
    : undefined;
}

export async function requireSameCopies(leg: Leg, { rowTypes, digest }: ReadCopies): Promise<void> {
  const [[found] = []] = await leg.ask(`SELECT quorate.digest_copies('${rowTypes}')`);
  if (found !== digest) {
    throw copiesHaveChanged;
  }
}
