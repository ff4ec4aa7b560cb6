/** A request that has waited to be repeated, and gets its next server. */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { sameEndpoint } from "../route/endpoint.ts";
import type { Branch } from "./branch.ts";
import { open } from "./phase.ts";
import { afterReady, goOnAfter } from "./ready.ts";
import { sendAgain } from "./repeats.ts";
import { findWriter, mayHaveWritten } from "./writers.ts";

/** The server has ended the request, and continues itself. */
const endedAlone: WireError = wireError("ERROR", "57P01", "the server has ended this request", {
  detail: "Nothing was committed.",
  hint: "An administrator may have ended it on purpose (pg_terminate_backend).",
});

/** A request that waits is sent, or waits on. True: the next message's turn has come. */
export function repeatWaiting(branch: Branch): boolean {
  const { session, server } = branch;
  const { request } = session;
  const copy = request?.waiting;
  if (request === undefined || copy === undefined) {
    return true;
  }
  if (server === undefined) {
    branch.acquire(branch.pool);
    return false;
  }
  if (request.endedAt !== undefined && sameEndpoint(request.endedAt, server.endpoint)) {
    session.failRequest(endedAlone);
    afterReady(branch);
  } else if (request.mayHaveRun) {
    findWriter(branch, server, copy, (writer) => {
      if (writer === undefined) {
        request.setMayHaveRun(false);
        branch.goOn();
        return;
      }
      session.failRequest(mayHaveWritten(writer));
      session.to(open);
      goOnAfter(branch);
    });
    return false;
  } else {
    request.waitsNoMore();
    sendAgain(branch, server, request, copy, request.seen);
  }
  return !session.phase.keeps;
}
