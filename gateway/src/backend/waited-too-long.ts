/** The error for a client whose request has waited too long. */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Gate } from "./gate.ts";

/** `led`: some node leads; `lastError`: why the last attempt to connect to it failed. */
export function waitedTooLong(
  waitMs: number,
  { paused, awaitsImport }: Gate,
  led: boolean,
  lastError: WireError | undefined,
): WireError {
  const seconds = Math.round(waitMs / 1000);
  if (paused) {
    return wireError(
      "ERROR",
      "57P03",
      `the database is paused: the request waited for ${seconds} s and was not executed`,
      { hint: "An administrator has paused it for maintenance (PAUSE). It is safe to try again." },
    );
  }
  if (awaitsImport) {
    return wireError(
      "ERROR",
      "57P03",
      `it is unknown which side of this import serves: the request waited for ${seconds} s and was not executed`,
      { hint: "The gateway must ask the cluster's leader: see quorate status, and the gateway's log." },
    );
  }
  if (!led) {
    return wireError(
      "ERROR",
      "57P03",
      `no node leads the cluster: the request waited for ${seconds} s and was not executed`,
      { hint: "Nothing was executed. It is safe to try again." },
    );
  }
  return wireError(
    "ERROR",
    "57P03",
    `no server connection was free for ${seconds} s; the request was not executed`,
    {
      ...(lastError !== undefined && { detail: `The last attempt to connect: ${lastError.message}` }),
      hint: "Nothing was executed. Long transactions or pinned sessions hold the connections: see SHOW CLIENTS on the console.",
    },
  );
}
