/** What follows a request's answer: before the client gets its ReadyForQuery, and after. */

import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import type { Connection } from "../backend/connection.ts";
import { pins, probedPins } from "../facts/statement-facts.ts";
import type { Branch } from "./branch.ts";
import { needsAnotherTurn, readsCurrent } from "./catch-up.ts";
import { dropUnfinished, leave } from "./leaving.ts";
import { isOfRest, tellOfLeftovers } from "./leftovers.ts";
import { look } from "./look.ts";
import { looking, open } from "./phase.ts";
import { leaveFailing, makeAgain, repeat } from "./repeats.ts";
import { restoreAll, restoreInTransaction } from "./restore.ts";
import { failTransaction } from "./too-large.ts";

/** The next request waits for the answers to those in front of it: they reset the session, it may need the leader, or its follower must become current again. */
export function awaitsReady({ session }: Branch, { ledger, reader }: Connection, reads: boolean): boolean {
  const needsLeader =
    reader && ((!reads && !session.readOnly) || readsCurrent(session)) && ledger.countReady() > 0;
  return (needsLeader || ledger.setsBack) && !session.unsynced;
}

/** ReadyForQuery has come; true holds it back, the client will be told later. */
export function beforeReady(branch: Branch, server: Connection, status: number): boolean {
  const { session, pinning, pool } = branch;
  const { request, settings } = session;
  if (server.reader) {
    needsAnotherTurn(branch);
  }
  if (request?.redo === "elsewhere") {
    request.noteSeen(server.answers.seen);
    return true;
  }
  const { kind } = settings.level;
  settings.followLevel(server.state.reported, pool.host.readWaitMs);
  if (settings.level.kind === "session") {
    branch.noteSeen(server.state.shownLsn);
    if (kind !== "session") {
      branch.setPositionKnown(false); // what it did before wasn't reported
    } else if (!server.reader) {
      branch.setPositionKnown(true);
    }
  }
  if (
    status === txOpen &&
    server.answers.result.state === "refused" &&
    failTransaction(branch, server, goOnAfter)
  ) {
    return true;
  }
  if (status !== txIdle) {
    return status === txOpen && restoreInTransaction(branch, server, goOnAfter);
  }
  // A client that is pinned for something that a check would find is checked when the SQL text says that it may be
  // over.
  if (server.state.takeChange() && session.transaction?.doesOther && (pinning.pins & probedPins) === 0) {
    pinning.doubt();
  }
  if (server.state.leftForGood) {
    pinning.pin(pins.replication);
  }
  if (pinning.unsure || !pinning.none) {
    tellOfLeftovers(session);
  }
  if (server.usage.showsOwnDraws && isOfRest(session)) {
    server.usage.disownDraws();
  }
  transactionEnds(branch, server);
  if (request?.redo === "stale") {
    makeAgain(branch, server, request);
    return true;
  }
  return restoreAll(branch, server, goOnAfter);
}

function transactionEnds(branch: Branch, server: Connection): void {
  const { session } = branch;
  const { settings } = session;
  session.activity.transactionEnds();
  branch.tellChanges();
  const changes = session.transaction?.takeChanges();
  // What else is noted may be of a request that is still under way.
  if (server.ledger.length === 0) {
    session.transactionOver();
  }
  if (changes !== undefined && !server.answers.failed) {
    branch.apply(changes);
  }
  const whole = settings.wholeOfParts(server.state.reported);
  if (whole === undefined) {
    return;
  }
  branch.apply(whole);
  settings.partsKnown();
}

/** ReadyForQuery has been forwarded (or held back). */
export function afterReady(branch: Branch): void {
  const { session, server } = branch;
  if (server === undefined) {
    return;
  }
  const { request, activity, host } = session;
  if (request?.redo === "elsewhere") {
    leaveFailing(branch, server);
    repeat(branch);
    return;
  }
  if (session.phase.kind === "draining" && server.ledger.countReady() === 0) {
    request?.namesKnown();
    if (server.reader && server.idle && !session.unsynced) {
      session.to(open);
      goOnAfter(branch); // what waits chooses its own server
      return;
    }
    if (server.ledger.length === 0) {
      session.requestOver(); // what waits now isn't made again together with it
    }
    branch.goOn();
    return;
  }
  if (server.ledger.length > 0) {
    if (session.gone) {
      dropUnfinished(branch, server);
    }
    return;
  }
  if (server.cancels.barred && !server.retired && !session.gone) {
    if (server.cancels.pending) {
      return; // cancelDone comes back here
    }
    server.cancels.unbar();
    if (session.phase.kind === "parting") {
      session.to(open);
    }
    goOnAfter(branch);
    return;
  }
  const nowMs = host.nowMs();
  if (server.status === txIdle) {
    host.requestDone(nowMs - activity.arrivedAtMs);
  }
  session.trace?.answered(server.status !== txIdle, nowMs - activity.arrivedAtMs);
  activity.answered(nowMs, server.status !== txIdle);
  session.requestOver();
  if (session.gone) {
    if (!dropUnfinished(branch, server)) {
      leave(branch);
    }
  } else if (server.retired) {
    leaveRetired(branch, server);
  } else if (isFree(branch, server)) {
    restOrLook(branch, server);
  }
}

export function goOnAfter(branch: Branch): void {
  afterReady(branch);
  if (!branch.session.phase.keeps) {
    branch.goOn();
  }
}

/** Nothing is under way there. */
function isFree({ session }: Branch, server: Connection): boolean {
  return (
    server.idle && !session.unsynced && !session.phase.keeps && session.input.goesTo !== server // hadAllOf comes back here
  );
}

function restOrLook(branch: Branch, server: Connection): void {
  const { session, pinning } = branch;
  if (server.cancels.takeLate()) {
    server.internal("", () => {
      if (server.phase !== "closed") {
        goOnAfter(branch);
      }
    });
    return;
  }
  if (pinning.unsure) {
    pinning.sure();
    session.to(looking);
    look(branch, server, () => {
      session.to(open);
      goOnAfter(branch);
    });
  } else if (pinning.none && !server.cancels.pending) {
    branch.letGo();
  } else if (pinning.pins === pins.listen) {
    session.host.listeners.rests(branch);
  }
}

/** A node that no longer leads has answered everything. If it still has session state, that is lost. */
function leaveRetired(branch: Branch, server: Connection): void {
  const { session, pinning } = branch;
  if (server.status !== txIdle || session.unsynced || !pinning.none || pinning.unsure) {
    server.close("another node leads now");
  } else {
    branch.letGo();
    branch.goOn();
  }
}
