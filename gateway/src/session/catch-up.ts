/**
 * A follower replays what a request must see before it gets the request: what the session has seen, or for a current
 * read all that the leader had committed when the request came. If that takes too long, the leader answers.
 */
import { txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { askPosition, askPositionAfterParts } from "../backend/leader-position.ts";
import type { Pool } from "../backend/pool.ts";
import { waitForLsnSql } from "../backend/position.ts";
import type { Branch } from "./branch.ts";
import { catchingUp, open, preparing } from "./phase.ts";
import type { Session } from "./session.ts";

/** What `Link.answersElsewhere` was when a follower of this shard was last shown to be current. */
const currentAt = new WeakMap<Branch, number>();

/** What a sharded session has seen on another shard may belong to a commit that also has a part on this one. */
const hasBeenElsewhere = (branch: Branch): boolean =>
  (branch.link.answersElsewhere ?? 0) > (currentAt.get(branch) ?? 0);

export const readsCurrent = ({ settings: { level }, readOnly, branch }: Session): boolean =>
  level.kind === "current" ||
  (level.kind === "session" && hasBeenElsewhere(branch)) ||
  (readOnly && level.kind === "leader" && branch.pool.host.isReadPortCurrent === true);

/** The catching up that is under way, or "done" until the request that it was for is answered. */
const turns = new WeakMap<Branch, object | "done">();

export const needsAnotherTurn = (branch: Branch): void => void turns.delete(branch);

const notCurrent = wireError(
  "ERROR",
  "57P03",
  "the follower of this session could not be shown to be current",
  {
    hint: "Nothing was executed. Repeat the request. A session that has state on a follower can't use the leader instead.",
  },
);

/** `done` isn't called if the server is lost over it. */
function waitFor(server: Connection, pool: Pool, lsn: bigint, done: (isThere: boolean) => void): void {
  // Only the extension's own function is called, because this runs with the client's rights.
  const { hasExtension } = pool.known.traits;
  server.internal(hasExtension ? waitForLsnSql(lsn, pool.host.readWaitMs) : "", ({ error }) => {
    if (server.phase === "closed") {
      return;
    }
    const isThere = hasExtension && error === undefined;
    if (isThere) {
      pool.target.noteApplied(lsn);
    }
    done(isThere);
  });
}

function becomeCurrent(branch: Branch, server: Connection, isTied: boolean, otherwise: () => void): void {
  const { from: pool, session } = branch;
  const { answersElsewhere } = branch.link;
  const turn = {};
  turns.set(branch, turn);
  const goOn = (isThere: boolean): void => {
    if (isThere) {
      turns.set(branch, "done");
      currentAt.set(branch, answersElsewhere ?? 0);
      branch.goOn();
    } else {
      otherwise();
    }
  };
  const isLocal = session.settings.now.values.get("quorate.snapshot") === "local";
  const ask = branch.link.whole === undefined || isLocal ? askPosition : askPositionAfterParts;
  ask(pool.host.ofGateway(), isTied, (lsn) => {
    // A client that has left meanwhile has already let go of its server.
    if (turns.get(branch) !== turn || branch.server !== server || session.gone) {
      return;
    }
    if (lsn === undefined || lsn <= pool.target.appliedLsn) {
      goOn(lsn !== undefined);
    } else {
      waitFor(server, pool, lsn, goOn);
    }
  });
}

/** Nothing of the request is on its server. Returns false if the client has left. */
export function giveBack(branch: Branch): boolean {
  if (branch.server?.cancels.pending) {
    branch.swap("a request is being cancelled on it");
  }
  const server = branch.takeServer();
  server?.owner.release(server);
  if (branch.gone) {
    branch.session.host.clientGone(branch.session);
  }
  return !branch.gone;
}

export function askLeader(branch: Branch): void {
  if (giveBack(branch)) {
    branch.acquire(branch.pool);
  }
}

/** The session has just got this connection to a follower. True: its request waits. */
export function mustCatchUp(branch: Branch, server: Connection): boolean {
  const { session, from: pool, seenLsn } = branch;
  if (readsCurrent(session)) {
    session.to(catchingUp);
    becomeCurrent(branch, server, false, () => askLeader(branch));
    return true;
  }
  if (session.settings.level.kind !== "session" || seenLsn <= pool.target.appliedLsn) {
    return false;
  }
  session.to(catchingUp);
  waitFor(server, pool, seenLsn, (isThere) => (isThere ? branch.goOn() : askLeader(branch)));
  return true;
}

/** The same for a session that has kept its follower since an earlier transaction. */
export function mustCatchUpAgain(branch: Branch, server: Connection): boolean {
  const { session } = branch;
  if (
    !readsCurrent(session) ||
    server.status !== txIdle ||
    session.unsynced ||
    turns.get(branch) === "done"
  ) {
    return false;
  }
  session.to(preparing);
  becomeCurrent(branch, server, true, () => {
    session.to(open);
    session.failRequest(notCurrent);
    branch.goOn();
  });
  return true;
}
