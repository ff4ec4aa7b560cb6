/** Asks the server what a session has left behind there; nothing else can tell. */
import type { Connection } from "../backend/connection.ts";
import type { InternalResult } from "../backend/holder.ts";
import { type ProbeResult, probeSql, readProbe } from "../backend/probe.ts";
import { mayBeMisread, settingsChangeSql, settingsOf } from "../backend/settings.ts";
import { customNamesIn } from "../facts/custom-names.ts";
import { pins } from "../facts/statement-facts.ts";
import { isLevelSetting, leaderLevel, levelChanges } from "../route/choose-follower.ts";
import type { Branch } from "./branch.ts";
import { checkMemory } from "./memory-limit.ts";

/** A function can make settings of any size from a few bytes of the client's. */
const largeSettingsBytes = 1024 * 1024;
const limitName = "quorate.max_staleness";

/**
 * A follower that is too old for the session would refuse the probe, and the session could then not move to the leader.
 * So the probe runs without the limit, and the limit's real value comes from the first row.
 */
const withoutLimit = (sql: string): string => `SHOW ${limitName}; SET LOCAL ${limitName} = 0; ${sql}`;

function withShownLimit(
  [shown, ...rows]: InternalResult["rows"],
  { state }: Connection,
): InternalResult["rows"] {
  const limit = shown?.[0] ?? "0";
  const others = rows.filter(([kind, name]) => kind !== "s" || name !== limitName);
  return limit === "0" && !state.startup.values.has(limitName)
    ? others
    : [...others, ["s", limitName, limit]];
}

/** `done` isn't called if the server is lost over it. */
export function look(branch: Branch, server: Connection, done: () => void): void {
  const { pool, pinning } = branch;
  const { traits } = pool.known;
  const known = [...branch.startup.forServer.values.keys(), ...server.state.settings.values.keys()];
  const customNames = traits.listsSettings
    ? pool.known.customNames
    : new Set([...pool.known.customNames, ...known.filter((name) => name.includes("."))]);
  const readFunctions = pool.known.readFunctionsNow(pool.host.nowMs());
  const sql = probeSql(customNames, readFunctions, traits.listsSettings);
  const isLimited = server.reader && (server.state.settings.values.get(limitName) ?? "0") !== "0";
  server.internal(isLimited ? withoutLimit(sql) : sql, (result) => {
    if (server.phase === "closed") {
      return;
    }
    server.state.takeChange();
    if (result.error !== undefined) {
      pinning.pin(pins.unknown);
      done();
      return;
    }
    const rows = isLimited ? withShownLimit(result.rows, server) : result.rows;
    found(branch, server, readProbe(rows, pool.account.user), traits.listsSettings);
    restoreLevel(branch, server, done);
  });
}

/** RESET in a function removes what the server doesn't return to by itself (restore.ts), such as a read level's settings. */
function restoreLevel({ session, pool }: Branch, server: Connection, done: () => void): void {
  const { settings } = session;
  const given = [...settings.given.values].flatMap(([name, value]) =>
    isLevelSetting(name) ? [] : [{ name, value }],
  );
  const missing = [...given, ...levelChanges(leaderLevel, settings.level, pool.host.readWaitMs)].filter(
    ({ name, value }) => {
      const now = settings.now.values.get(name);
      return (
        now === undefined ||
        (isLevelSetting(name) && now !== value && now === server.state.startup.values.get(name))
      );
    },
  );
  if (missing.length === 0) {
    done();
    return;
  }
  settings.change(missing, pool.host.readWaitMs);
  const wanted = settings.now;
  server.internal(settingsChangeSql(server.state.settings, wanted), ({ error }) => {
    if (server.phase === "closed") {
      return;
    }
    if (error !== undefined) {
      server.close("the settings of its read level could not be restored");
      return;
    }
    server.state.setSettings(wanted);
    done();
  });
}

function found(
  { session, pool, pinning }: Branch,
  server: Connection,
  result: ProbeResult,
  isComplete: boolean,
): void {
  const before = pool.known.customNames.size;
  for (const [, body] of result.functions) {
    pool.known.noteCustomNames(customNamesIn(body));
  }
  if (pool.known.customNames.size > before) {
    pinning.doubt(); // look again, with the new names
  }
  pinning.found(result);
  if (pinning.verbatim && (result.pins & pins.prepared) === 0) {
    const { statements } = session;
    statements.keepOnly(
      new Map(pinning.notMade?.entries().filter(([name, each]) => statements.get(name) === each)),
    );
    pinning.verbatimNoMore();
    server.statements.clear();
  }
  if (result.lacksStatements) {
    server.statements.clear(); // a function may have run DEALLOCATE ALL
  }
  // The server lists only what differs from its reset values. Without the extension it omits the role, and empty custom settings.
  const unlisted = [...server.state.startup.values].map(([name, value]): [string, string] => [
    name,
    name === "role" ? result.role : isComplete || !name.includes(".") ? value : "",
  ]);
  const settings = settingsOf(new Map([...unlisted, ...result.settings]));
  if (
    [...result.settings].some(([name, value]) => mayBeMisread(name, value, settings, server.state.reported))
  ) {
    pinning.pin(pins.opaque);
  }
  server.state.found(settings, result.usedTemp);
  session.settings.found(settings);
  if (settings.key.length > largeSettingsBytes) {
    pool.host.later(0, () => checkMemory(session));
  }
}
