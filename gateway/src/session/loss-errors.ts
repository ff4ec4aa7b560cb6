/** Errors for a session that goes on after it has lost its server. */
import { type WireError, wireError } from "@quorate/wire/errors.ts";

/** For all that comes until the client ends the transaction. */
export const aborted: WireError = wireError(
  "ERROR",
  "25P02",
  "current transaction is aborted, commands ignored until end of transaction block",
  { hint: "The connection to the server was lost. End the transaction with ROLLBACK, then repeat it." },
);

export const requestLost: WireError = wireError("ERROR", "08006", "the connection to the server was lost");
