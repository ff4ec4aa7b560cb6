/**
 * A login doesn't wait for a leader or a busy pool, so it may get defaults of its role and database that have changed
 * since. Its first request then waits until a server has confirmed or replaced them.
 */
import type { Connection } from "../backend/connection.ts";
import { ownDefaultsSql } from "../backend/probe.ts";
import type { Branch } from "./branch.ts";
import { askAgain } from "./catch-up.ts";
import { catchingUp, open } from "./phase.ts";

/** The session has just got this connection. Returns true if its request waits. */
export function mustConfirmDefaults(branch: Branch, server: Connection): boolean {
  const { baseline, session, from: pool } = branch;
  const { defaults } = server.login;
  if (baseline.isConfirmed || defaults === undefined || server.state.defaults === undefined) {
    return false;
  }
  session.to(catchingUp);
  server.internal(ownDefaultsSql, ({ rows }) => {
    if (server.phase === "closed") {
      return;
    }
    const digest = rows[0]?.[0];
    if (digest != null && pool.account.takeDefaults(digest)) {
      pool.host.defaultsChanged(pool.account);
    }
    // A connection that began before the change has expired. Other defaults may also forbid reading from a follower.
    if (server.usage.isExpired || baseline.confirm(defaults) || server.cancels.pending) {
      askAgain(branch, branch.pool);
    } else {
      session.to(open);
      branch.granted(server);
    }
  });
  return true;
}
