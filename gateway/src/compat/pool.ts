/** The first release's modules below pool/. package.json leads their paths here. */

export { readRow } from "@quorate/wire/data-row.ts";
export {
  Connection as ServerAnswers,
  Connection as ServerErrors,
  Connection as ServerFrames,
  Connection as Server,
} from "../backend/connection.ts";
export type { ConnectionOwner as ServerOwner, Holder, InternalResult } from "../backend/holder.ts";
export { Ledger as Ring, owed } from "../backend/ledger.ts";
