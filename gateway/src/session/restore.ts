/**
 * A server returns to the client's startup parameters by itself (backend/handover.ts). What it doesn't know as such is set
 * again here after a RESET: the settings of a read level, and without this release's extension, the application's name
 * and all of Quorate's own settings.
 */

import { readyForQuery } from "@quorate/wire/build.ts";
import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import type { Connection } from "../backend/connection.ts";
import { settingsChangeSql, setWithoutQuerySql } from "../backend/settings.ts";
import { sameLevel } from "../route/choose-follower.ts";
import type { Branch } from "./branch.ts";
import { open, restoring } from "./phase.ts";

/** What follows once the client has had its ReadyForQuery. */
export type Resume = (branch: Branch) => void;

/** True: the client will be told later that its request is done. */
export function restoreAll(branch: Branch, server: Connection, resume: Resume): boolean {
  const { session, settings } = branch;
  if (settings === server.state.settings || session.unsynced || server.ledger.length > 0) {
    return false;
  }
  const sql = settingsChangeSql(server.state.settings, settings);
  if (sql !== "") {
    restore(branch, server, sql, txIdle, resume);
  }
  return sql !== "";
}

/** The same inside a transaction, where nothing has become the session's yet. */
export function restoreInTransaction(branch: Branch, server: Connection, resume: Resume): boolean {
  const { session } = branch;
  const { transaction } = session;
  const resets = transaction?.takeResets();
  if (transaction === undefined || resets === undefined) {
    return false;
  }
  if (session.unsynced || server.ledger.length > 0) {
    return false;
  }
  const wanted = session.settings.resetTooFar(resets, transaction.changes, server.state.startup);
  if (wanted.size === 0) {
    return false;
  }
  // The others are explicit from now on: at the commit nothing has to be set back once more.
  for (const [name, value] of wanted) {
    transaction.completed({ kind: "set", name, value }, false);
  }
  restore(branch, server, setWithoutQuerySql(wanted), txOpen, resume);
  return true;
}

/** The client gets its ReadyForQuery, with this status, when this has been executed. */
export function restore(
  branch: Branch,
  server: Connection,
  sql: string,
  status: number,
  resume: Resume,
): void {
  const { session } = branch;
  if (session.phase.kind !== "restoring") {
    session.to(restoring(status));
  }
  server.internal(sql, (result) => {
    if (server.phase === "closed") {
      return;
    }
    const hasSettings = result.error === undefined && status === txIdle;
    if (hasSettings) {
      server.state.setSettings(branch.settings);
    }
    // A startup parameter may have brought back a read level, which has settings of its own.
    if (!sameLevel(server.state.reported.readLevel, session.settings.level)) {
      branch.followLevel(server);
      if (hasSettings && restoreAll(branch, server, resume)) {
        return;
      }
    }
    if (branch.reported !== server.state.reported) {
      branch.tell(server.state.reported);
    }
    // Only now is the request over. Its answers must not keep the next one from being repeated.
    server.answers.requestDone(server.ledger.length > 0);
    session.send(readyForQuery(status));
    session.to(open);
    resume(branch);
  });
}
