/**
 * What a session gets whose server connection is lost: the first row that fits. The table in docs/gateway.md is written
 * from these (`REWRITE=1 node gateway/test/cut-short.test.ts`). Pure.
 */

import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { nature } from "../facts/nature.ts";

export type RequestState =
  /** Nothing of the request had been sent there. */
  | "untouched"
  /** The server has ended it before its commit. */
  | "ended"
  /** It surely left nothing behind, and nothing of it was answered. */
  | "repeatable"
  /** There is none, or it must not be made again. */
  | "final";

/** What is known of the session at that moment. */
export type Loss = {
  /** The client has a part of a message: it would take whatever follows for the rest. */
  readonly torn: boolean;
  readonly request: RequestState;
  /** Something of the session was only there, or the client has heard the server's last words. */
  readonly tied: boolean;
  /** As the server had last said. */
  readonly transaction: "none" | "open";
  /** Requests whose end (ReadyForQuery) had not come: each may have been committed. */
  readonly requests: number;
  /** Messages had been sent whose Sync, and with it their commit, had not. */
  readonly unsynced: boolean;
  /** The nature of all that was in flight. */
  readonly worst: number;
  /** A COMMIT PREPARED or a ROLLBACK PREPARED was in flight. */
  readonly finishesPrepared?: boolean;
  /** Over the same request, with this one. */
  readonly serversLost: 1 | 2;
  /** What the unanswered requests have committed, if that is known. */
  readonly committed?: "nothing" | "something" | undefined;
};

export type Remedy =
  /** Another server is asked, as if this one had never been. */
  | "another server"
  /** The request is made again. */
  | "repeated"
  /** It is if the node stops leading. */
  | "repeated if it stops"
  | "session ends"
  | "nothing was open"
  /** The request fails, and with it the transaction that was open. */
  | "rolled back"
  /** The client is told that the outcome is unknown. */
  | "unknown";

export type LossRow = {
  readonly client: string;
  readonly gets: string;
  fits(loss: Loss): boolean;
  readonly remedy: Remedy;
  /** `detail`: of the server's last words. */
  error?(reason: string, detail: string | undefined): WireError;
};

export function rolledBack(reason: string): WireError {
  const text = `the transaction was rolled back: the connection to its server was lost (${reason})`;
  return wireError("ERROR", "40001", text, {
    hint: "Nothing was committed. You can repeat the transaction.",
  });
}

function outcomeUnknown(reason: string, detail: string | undefined): WireError {
  return wireError("ERROR", "08007", `outcome unknown: the connection to the server was lost (${reason})`, {
    ...(detail === undefined ? {} : { detail }),
    hint: "All of the request, a part of it or nothing may have been committed. Check before you repeat it.",
  });
}

function answerLost(reason: string): WireError {
  const text = `a request in flight was committed, wholly or in part, but its answer was lost with the connection to the server (${reason})`;
  return wireError("ERROR", "08007", text, { hint: "Check what it has done before you repeat it." });
}

function stillPrepared(reason: string): WireError {
  return wireError("ERROR", "08006", `the connection to the server was lost (${reason})`, {
    detail: "The request has changed nothing, so a transaction that was prepared before is still prepared.",
    hint: "Repeat COMMIT PREPARED or ROLLBACK PREPARED, but not the transaction.",
  });
}

function lostAgainUncommitted(reason: string): WireError {
  return { ...lostAgain(reason), detail: "Nothing was committed." };
}

export function lostAgain(reason: string): WireError {
  const text = `a second server was lost during this request (${reason}): the gateway does not try a third one`;
  return wireError("ERROR", "57P02", text, {
    detail:
      "The request seems to only read. If it calls a function that writes, that may have been committed.",
    hint: "The request may be what crashes the servers. Check their logs before you repeat it.",
  });
}

export const lossRows: readonly LossRow[] = [
  {
    client: "in the middle of receiving a row of more than 32 kB",
    gets: "the end of the connection, because no error can follow a part of a row",
    fits: ({ torn }) => torn,
    remedy: "session ends",
  },
  {
    client: "waiting for a connection, or for a follower to catch up, and isn't pinned",
    gets: "no error: the request goes to another server, after a wait of up to `pool.waitMs`. `57P02` if a second server is lost during the gateway's own queries for it",
    fits: ({ request, tied }) => request === "untouched" && !tied,
    remedy: "another server",
  },
  {
    client:
      "in a request that is one whole transaction, and the server ended it with `57P01` before its commit",
    gets: "the answer, if the node stops leading within a second: the gateway repeats the request. Otherwise `57P01`: somebody ended it on purpose (`pg_terminate_backend`), and nothing was committed",
    fits: ({ request }) => request === "ended",
    remedy: "repeated if it stops",
  },
  {
    client:
      "in a single request outside of a transaction that has committed nothing, has at most 16 kB, and has returned no row yet",
    gets: "the answer, because the gateway [repeats the request](#what-is-repeated) on the new leader",
    fits: ({ request }) => request === "repeatable",
    remedy: "repeated",
  },
  {
    client: "pinned",
    gets: "`57P01`, and the connection ends, because the session's state is gone",
    fits: ({ tied }) => tied,
    remedy: "session ends",
  },
  {
    client: "idle",
    gets: "no error: the next request goes to the new leader, after a wait of up to `pool.waitMs`",
    fits: ({ transaction, requests, unsynced }) => transaction === "none" && requests === 0 && !unsynced,
    remedy: "nothing was open",
  },
  {
    client:
      "in a request that has committed only a part of its work, such as a procedure, or has lost more than the last 8 kB of its answer",
    gets: "`08007`, with a message that says that something was committed",
    fits: ({ committed }) => committed === "something",
    remedy: "unknown",
    error: answerLost,
  },
  {
    client:
      "in a `COMMIT`, or in a request that can commit before it ends, and [no leader can tell the outcome](#when-the-outcome-stays-unknown)",
    gets: "`08007` *outcome unknown*: all of it, a part or nothing may have been committed",
    fits: ({ worst, committed }) => worst === nature.commits && committed === undefined,
    remedy: "unknown",
    error: outcomeUnknown,
  },
  {
    client: "in a `COMMIT PREPARED` or `ROLLBACK PREPARED` that has not taken effect",
    gets: "`08006`: the transaction is still prepared, so repeat the command; the session continues",
    fits: ({ finishesPrepared, committed }) => finishesPrepared === true && committed === "nothing",
    remedy: "rolled back",
    error: stillPrepared,
  },
  {
    client: "in a request that has committed nothing, and a second server is lost during it",
    gets: "`57P02`: no third server gets the request, because it may be what crashes them (planned leader changes don't count)",
    fits: ({ committed, serversLost }) => committed === "nothing" && serversLost === 2,
    remedy: "rolled back",
    error: lostAgainUncommitted,
  },
  {
    client:
      "in a request that only reads, a second server is lost during it, and no leader can tell the outcome",
    gets: "`57P02`, too. Outside of a transaction, what a function has written may have been committed",
    fits: ({ worst, serversLost }) => worst === nature.reads && serversLost === 2,
    remedy: "rolled back",
    error: lostAgain,
  },
  {
    client: "in a transaction or a request that has committed nothing",
    gets: "`40001`: the transaction was rolled back, and the session continues after `ROLLBACK`. If nothing was in flight, the next request gets this error, also if it is a `COMMIT`",
    fits: ({ transaction, requests, committed }) =>
      transaction === "open" || requests === 0 || committed === "nothing",
    remedy: "rolled back",
    error: rolledBack,
  },
  {
    client: "in any other request, and no leader can tell the outcome",
    gets: "`08007` *outcome unknown*, also for a read, because that may call a function that writes",
    fits: () => true,
    remedy: "unknown",
    error: outcomeUnknown,
  },
];

export const lossRowOf = (loss: Loss): LossRow => lossRows.find((row) => row.fits(loss)) as LossRow;

export function lossTableMarkdown(): string {
  const rows = lossRows.map(({ client, gets }) => `| ${client} | ${gets} |`);
  return ["| the client was | it gets |", "|---|---|", ...rows].join("\n");
}
