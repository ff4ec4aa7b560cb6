/** Requests that are repeated: on the leader, or on the next leader. */

import { readyForQuery } from "@quorate/wire/build.ts";
import { txFailed, txIdle } from "@quorate/wire/codec.ts";
import type { Seen } from "../backend/answers.ts";
import type { Connection } from "../backend/connection.ts";
import type { Trouble } from "../backend/holder.ts";
import { owed } from "../backend/ledger.ts";
import { isAnotherServer } from "../backend/losses.ts";
import { handedOver } from "../backend/server-errors.ts";
import { nature } from "../facts/nature.ts";
import { type Endpoint, sameEndpoint } from "../route/endpoint.ts";
import { noSuchProcess } from "./aim.ts";
import type { Branch } from "./branch.ts";
import { afterEnd, type Cut, leftOf, mayRepeat } from "./cut-short.ts";
import { Failure } from "./failure.ts";
import { open, waiting } from "./phase.ts";
import type { Request } from "./request.ts";
import { consume } from "./requests.ts";

/** A request that has been under way for longer isn't interrupted, because too much of its work would be lost. */
const takeBackWithinMs = 2_000;
const lookAgainMs = 20;

/**
 * A request can be made again elsewhere if it surely left nothing behind: it began outside of a transaction, no
 * answer has come, and how it was cut short leaves no doubt about what it is made of.
 */
export function repeatable(branch: Branch, server: Connection, cut: Cut): boolean {
  const { session, pinning } = branch;
  const { request } = session;
  return (
    request !== undefined &&
    mayRepeat(
      cut,
      request.nature,
      request.isSecondServer(server.usage.connectedAtMs, server.endpoint.term),
      leftOf(server.lastWords),
    ) &&
    request.isKept &&
    server.status === txIdle &&
    server.answers.none &&
    server.ledger.countReady() === 1 &&
    !request.unsynced &&
    server.ledger.mode !== "copying in" &&
    !session.input.inParts &&
    // After a refusal the connection goes back to its pool, so it mustn't listen.
    (cut === "refused" ? pinning.none && !pinning.mayHaveLeftState : branch.survives(server)) &&
    !session.gone
  );
}

/** An error has come. True: the client isn't told of it, as its request is made again, or as it will hear more later. */
export function takesCareOf(branch: Branch, server: Connection, trouble: Trouble): boolean {
  const request = branch.session.ensureRequest();
  switch (trouble.kind) {
    case "follower":
      if (request.asksFirst) {
        branch.swap("a statement can't be prepared there");
        return askElsewhere(branch);
      }
      // What the client has cancelled, or its own timeout, is no failure of the follower.
      if (trouble.code === "57014" || !repeatable(branch, server, "refused")) {
        return false;
      }
      request.willBe("elsewhere");
      return true;
    case "closed side": {
      const { host, account } = branch.pool;
      const goesOn = host.imports.mayRepeatRefused(account.database, request, host.nowMs());
      if (!goesOn || !repeatable(branch, server, "refused")) {
        return false;
      }
      request.willBe("elsewhere");
      return true;
    }
    case "no process":
      noSuchProcess(branch.session, trouble.processId);
      return false;
    case "taken back":
      if (!repeatable(branch, server, "refused")) {
        request.failBegin();
        return false;
      }
      request.willBe("elsewhere");
      if (trouble.wasHeld !== true) {
        request.setInterrupted(true);
      }
      return true;
    case "ending":
      if (trouble.code === "57P01" && repeatable(branch, server, "ended")) {
        request.willBe("ended");
        if (!server.cancels.isHeld) {
          request.setInterrupted(true);
        }
        return true;
      }
      // idle_session_timeout: the server hasn't read what was on its way.
      if (trouble.code === "57P05" && repeatable(branch, server, "refused")) {
        request.willBe("elsewhere");
        return true;
      }
      // It is being stopped, or has crashed: what that means for the client is told when the connection is gone.
      return /^57P0[125]$/.test(trouble.code) && branch.survives(server);
  }
}

export function sendAgain(
  { session }: Branch,
  server: Connection,
  request: Request,
  copy: Buffer,
  seen: Seen,
): void {
  server.answers.hide(seen);
  if (session.phase.keeps) {
    session.to(open);
  }
  request.willBe("sending");
  const stopped = consume(session, copy, 0, copy.length);
  request.willBe("no");
  if (stopped === copy.length) {
    return;
  }
  if (stopped === 0 && session.phase.keeps) {
    // Something has to happen on the server first, or it can't be used any more.
    request.noteSeen(seen);
    request.wait(copy);
  } else if (session.phase.kind === "draining") {
    session.input.putBack(copy.subarray(stopped)); // it awaits a description
  } else {
    server.close("a request could not be repeated");
  }
}

/** Nothing else was asked there: another server is asked; false: there is more to it. */
function askElsewhere(branch: Branch): boolean {
  const { request } = branch.session;
  if (!request?.asksFirst) {
    return false;
  }
  request.unask();
  branch.acquire(branch.pool);
  return true;
}

/**
 * A request that has reached the leader after it began to hold transactions would wait there until the server ends, so
 * it is cancelled and made again. So is a read that has just begun, which shortens the pause. A write that is running
 * may finish, because it can't always be repeated.
 */
export function takeBack(branch: Branch, server: Connection): void {
  const { session } = branch;
  if (server.retired || server.ledger.length === 0 || server.cancels.pending || server.cancels.barred) {
    return;
  }
  if (session.phase.keeps || !repeatable(branch, server, "refused")) {
    return;
  }
  const isRecent = session.host.nowMs() - session.activity.requestSinceMs <= takeBackWithinMs;
  // The server may have kept the answers to earlier statements, and a request with answers can't be repeated.
  const isOneRead = session.request?.nature === nature.reads && server.ledger.count(owed.execute) <= 1;
  // A server without the extension gives no ticket, and doesn't say what it holds.
  const mayInterrupt = isOneRead || server.login.ticket === undefined;
  if (!server.cancels.isHeld && !(isRecent && mayInterrupt)) {
    return;
  }
  server.cancels.takeBack();
  session.host.cancelRequest(branch, server);
}

/**
 * The server is outside of a transaction because the gateway has cancelled a request before its BEGIN. The client may go
 * on as if the block had begun, so that block has failed. Returns true if the client has been told so.
 */
export function failBlockNotBegun({ session }: Branch): boolean {
  if (session.request?.beginHasFailed !== true || session.link.whole !== undefined) {
    return false;
  }
  const failure = new Failure(session, handedOver, true);
  failure.noteTold();
  session.setFailure(failure);
  session.send(readyForQuery(txFailed));
  return true;
}

/** A request has failed there, and will be made elsewhere. */
export function leaveFailing(branch: Branch, server: Connection): void {
  if (server.cancels.pending) {
    branch.swap("a request is being cancelled on it");
  } else if (server.state.settingsChanged || server.state.leftForGood) {
    branch.swap("a failed request has left something behind on it");
  } else {
    branch.takeServer();
    server.cancels.unbar();
    server.owner.release(server);
  }
}

/** The kept request waits for another server. */
export function repeat(branch: Branch): void {
  keepWaiting(branch);
  branch.acquire(branch.pool);
}

function keepWaiting({ session, pinning }: Branch): Buffer {
  const request = session.ensureRequest();
  const copy = request.takeCopy();
  request.wait(copy);
  pinning.sure();
  session.to(waiting);
  return copy;
}

/** The server has ended the request before its commit: whether it is made again depends on what its node does. */
export function repeatIfItStops(branch: Branch, { endpoint }: Connection): void {
  const copy = keepWaiting(branch);
  const { session, from } = branch;
  const { host } = branch.pool;
  const sinceMs = host.nowMs();
  const look = (): void => {
    if (session.gone || session.request?.waiting !== copy) {
      return;
    }
    const stops = from.gate.holding || !sameEndpoint(from.endpoint, endpoint);
    const next = afterEnd(stops, host.nowMs() - sinceMs);
    if (next === "wait") {
      host.later(lookAgainMs, look);
      return;
    }
    if (stops) {
      noteLoss(branch, endpoint);
    } else {
      session.request.wasEnded(endpoint);
    }
    branch.acquire(stops ? branch.pool : from);
  };
  look();
}

/** Planned changes of the leader don't count. */
export function noteLoss({ session, from }: Branch, endpoint: Endpoint | undefined): void {
  if (!sameEndpoint(endpoint, from.gate.handedOver)) {
    session.ensureRequest().serverLost(session.host.nowMs(), endpoint);
  }
}

/** The server was lost over what comes before the request. True: it is the second one. */
export function losesServerBefore(branch: Branch, server: Connection): boolean {
  const isPlanned = sameEndpoint(server.endpoint, branch.from.gate.handedOver);
  const isSecond = !isPlanned && isAnotherServer(branch.session.request?.firstLoss, server);
  noteLoss(branch, server.endpoint);
  return isSecond;
}
