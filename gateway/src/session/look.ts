/** Asks the server what a session has left behind there; nothing else can tell. */
import type { Connection } from "../backend/connection.ts";
import { type ProbeResult, probeSql, readProbe } from "../backend/probe.ts";
import { mayBeMisread, settingsOf } from "../backend/settings.ts";
import { customNamesIn } from "../facts/custom-names.ts";
import { pins } from "../facts/statement-facts.ts";
import type { Branch } from "./branch.ts";

const limitName = "quorate.max_staleness";

/**
 * A follower that is too old for the session would refuse the probe, and the session could then not move to the leader.
 * So the probe runs without the limit, and the limit's real value comes from the first row.
 */
const withoutLimit = (sql: string): string => `SHOW ${limitName}; SET LOCAL ${limitName} = 0; ${sql}`;

/** `done` isn't called if the server is lost over it. */
export function look(branch: Branch, server: Connection, done: () => void): void {
  const { pool, pinning } = branch;
  const { customNames, traits } = pool.known;
  const readFunctions = pool.known.readFunctionsNow(pool.host.nowMs());
  const sql = probeSql(customNames, readFunctions, traits.listsSettings);
  const isLimited = server.reader && server.state.settings.values.has(limitName);
  server.internal(isLimited ? withoutLimit(sql) : sql, (result) => {
    if (server.phase === "closed") {
      return;
    }
    server.state.takeChange();
    if (result.error !== undefined) {
      pinning.pin(pins.unknown);
    } else {
      const [shown, ...rest] = result.rows;
      const rows = isLimited ? [...rest, ["s", limitName, shown?.[0] ?? null]] : result.rows;
      found(branch, server, readProbe(rows, pool.account.user));
    }
    done();
  });
}

function found({ session, pool, pinning }: Branch, server: Connection, result: ProbeResult): void {
  const before = pool.known.customNames.size;
  for (const [, body] of result.functions) {
    pool.known.noteCustomNames(customNamesIn(body));
  }
  if (pool.known.customNames.size > before) {
    pinning.doubt(); // look again, with the new names
  }
  pinning.found(result);
  if (pinning.verbatim && (result.pins & pins.prepared) === 0) {
    session.statements.keepOnly(pinning.notMade);
    pinning.verbatimNoMore();
    server.statements.clear();
  }
  const settings = settingsOf(result.settings);
  if (
    [...result.settings].some(([name, value]) => mayBeMisread(name, value, settings, server.state.reported))
  ) {
    pinning.pin(pins.opaque);
  }
  server.state.found(settings, result.usedTemp);
  session.settings.found(settings);
}
