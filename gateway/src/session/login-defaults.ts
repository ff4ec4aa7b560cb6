/**
 * A login doesn't wait for a leader or a busy pool, so it may get defaults of its role and database that have changed
 * since. Its first request then waits until a server has confirmed or replaced them.
 */
import type { Connection } from "../backend/connection.ts";
import { ownDefaultsSql } from "../backend/probe.ts";
import type { Branch } from "./branch.ts";
import { askLeader, giveBack } from "./catch-up.ts";
import { catchingUp, open } from "./phase.ts";

/** The session has just got this connection. Returns true if its request waits. */
export function mustConfirmDefaults(branch: Branch, server: Connection): boolean {
  const { baseline, session, from: pool } = branch;
  const { defaults } = server.login;
  if (baseline.isConfirmed || defaults === undefined || server.usage.digestOfDefaults === undefined) {
    return false;
  }
  // After a leader change all connections are newer than the login.
  if (!server.reader && server.usage.connectedAtMs > session.activity.connectedAtMs) {
    baseline.confirm(defaults);
    return false;
  }
  session.to(catchingUp);
  server.internal(ownDefaultsSql, ({ rows, error }) => {
    if (server.phase === "closed") {
      return;
    }
    if (error !== undefined && (!server.reader || error.code === "57014")) {
      if (giveBack(branch)) {
        branch.cancelWaiting(error);
      }
      return;
    }
    const isPresent = error === undefined && rows[0]?.[0] === server.usage.digestOfDefaults;
    if (error === undefined && !isPresent && !server.usage.isExpired) {
      pool.reconnect();
    }
    // Other defaults may forbid reading from a follower, so the leader is asked.
    if (!isPresent || baseline.confirm(defaults) || server.cancels.pending) {
      askLeader(branch);
    } else {
      session.to(open);
      branch.granted(server);
    }
  });
  return true;
}
