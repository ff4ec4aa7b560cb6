/** Returns a free connection to a client that waits. First the connection gets the client's baseline, startup parameters and settings. */

import type { WireError } from "@quorate/wire/errors.ts";
import { defaultsChangeSql, placeholdersSql } from "./baseline.ts";
import { lacksMark, markSql } from "./client-marks.ts";
import type { Connection } from "./connection.ts";
import { secondLoss } from "./losses.ts";
import type { Queues } from "./queues.ts";
import { afterReset, noSettings, type Settings, settingsChangeSql, startupSql } from "./settings.ts";
import type { Place, Waiter } from "./waiters.ts";

export interface HandoverHost {
  nowMs(): number;
  logsClients(): boolean;
  /** The client has gone meanwhile. */
  release(server: Connection): void;
  /** The client needs another connection. */
  waitAgain(place: Place): void;
  /** It needs one that is opened with its startup parameters. This server is idle again. */
  needsOther(place: Place, server: Connection): void;
  /** This server was lost over its settings. True: it gets no other. */
  givesUp(place: Place, server: Connection): boolean;
}

export class Handover {
  readonly #queues: Queues;
  readonly #host: HandoverHost;

  constructor(queues: Queues, host: HandoverHost) {
    this.#queues = queues;
    this.#host = host;
  }

  #needsMark(server: Connection, client: Waiter): boolean {
    return this.#host.logsClients() && lacksMark(server, client);
  }

  /** Nothing has to be sent to the server before the client gets it. */
  fits(server: Connection, client: Waiter): boolean {
    const { state } = server;
    return (
      state.settings.same(client.settings) &&
      state.startup.same(startupOn(server, client)) &&
      hasDefaults(server, client) &&
      state.placeholders.same(placeholdersOn(server, client)) &&
      !this.#needsMark(server, client)
    );
  }

  /** The server has the client's settings. */
  attach(server: Connection, client: Waiter): void {
    server.state.setSettings(client.settings);
    server.give(client, this.#host.nowMs());
  }

  /** The server is not idle any more. */
  begin(server: Connection, place: Place): void {
    const { client } = place;
    const { settings } = client;
    const { state } = server;
    if (!state.suits(client.startup)) {
      this.#host.needsOther(place, server);
      return;
    }
    if (
      state.usedTemp &&
      !(
        sameTempBuffers(state.settings, settings) &&
        sameTempBuffers(state.defaults, defaultsOn(server, client))
      )
    ) {
      server.dismiss(); // its process can't have more or less of them any more
      this.#host.waitAgain(place);
      return;
    }
    const mark = this.#needsMark(server, client) ? markSql(server, client) : "";
    const startup = startupOn(server, client);
    const start = startChange(server, client);
    const own = [mark, start.sql].filter(Boolean).join(";");
    const rest = settingsChangeSql(start.settings, settings);
    if (own === "" && rest === "") {
      this.attach(server, client);
      client.granted(server);
      return;
    }
    this.#queues.serve(place);
    // A follower would make the SELECT wait for fresh data if the same query had chosen a read level.
    const isSplit = start.mayChangeLevel && rest !== "";
    let firstError: WireError | undefined;
    if (isSplit) {
      server.internal(own, ({ error }) => {
        firstError = error;
      });
    }
    server.internal(isSplit ? rest : [own, rest].filter(Boolean).join(";"), (result) => {
      const waits = this.#queues.served(place);
      const error = firstError ?? result.error;
      if (start.sql !== "" && error === undefined) {
        state.started(startup, settings);
      }
      if (server.phase === "closed") {
        if (waits && this.#host.givesUp(place, server)) {
          client.refused(secondLoss, undefined);
        } else if (waits) {
          this.#host.waitAgain(place);
        }
      } else if (error !== undefined) {
        this.#refused(server, error, waits ? place : undefined, own !== "");
      } else if (waits) {
        this.attach(server, client);
        client.granted(server);
      } else {
        server.state.setSettings(settings);
        this.#host.release(server);
      }
    });
  }

  /**
   * All changes are one implicit transaction, so no setting has changed. `isUnsure`: nobody knows whether a mark, a
   * baseline or startup parameters have arrived, which no rollback takes back.
   */
  #refused(server: Connection, error: WireError, place: Place | undefined, isUnsure: boolean): void {
    const { settings, startup } = server.state;
    const timesOut = error.code === "57014" && startup.values.has("statement_timeout");
    const clean = settings.same(startup) && !(timesOut && server.state.takesStartup);
    if (clean && !isUnsure) {
      this.#host.release(server);
    } else {
      server.close("its settings could not be changed");
    }
    if (clean) {
      place?.client.refused(error, undefined);
    } else if (place !== undefined) {
      this.#host.waitAgain(place); // perhaps the last client's settings were at fault
    }
  }
}

/** The reset values that this server must have for this client. */
const startupOn = ({ state }: Connection, { startup }: Waiter): Settings =>
  state.takesStartup ? startup.forServer : startup.forLogin;

/** A client that has no confirmed ones yet gets those of the server's own login. */
const defaultsOn = ({ state, login }: Connection, { baseline }: Waiter): Settings | undefined =>
  state.defaults && ((baseline?.isConfirmed ? baseline.defaults : undefined) ?? login.defaults);

const hasDefaults = (server: Connection, client: Waiter): boolean =>
  server.state.defaults?.same(defaultsOn(server, client) ?? noSettings) ?? true;

const placeholdersOn = ({ state }: Connection, { baseline }: Waiter): Settings =>
  state.defaults === undefined || baseline === undefined ? state.placeholders : baseline.placeholders;

type StartChange = {
  /** The extension's statements, which no rollback undoes. */
  readonly sql: string;
  /** What the server has after them. */
  readonly settings: Settings;
  readonly mayChangeLevel: boolean;
};

/** The caller must send the statements, because the server counts as having the client's baseline from now on. */
function startChange(server: Connection, client: Waiter): StartChange {
  const { state } = server;
  const [startup, defaults, placeholders] = [
    startupOn(server, client),
    defaultsOn(server, client),
    placeholdersOn(server, client),
  ];
  const statements: string[] = [];
  const replaced: Settings[] = [];
  if (!hasDefaults(server, client)) {
    statements.push(defaultsChangeSql(defaults ?? noSettings));
    replaced.push(state.defaults ?? noSettings, defaults ?? noSettings);
    server.statements.distrust(); // they were parsed with another role or DateStyle, perhaps
  }
  if (statements.length > 0 || !state.startup.same(startup)) {
    statements.push(startupSql(startup));
    replaced.push(state.startup, startup);
  }
  const removed = [...state.placeholders.values.keys()].filter((name) => !placeholders.values.has(name));
  // A placeholder goes with a default that is taken back, so it may have to be made again.
  if (!state.placeholders.same(placeholders) || (statements.length > 0 && placeholders.values.size > 0)) {
    statements.push(placeholdersSql(removed, placeholders));
  }
  state.setBaseline(defaults, placeholders);
  const reset = new Set([...removed, ...replaced.flatMap(({ values }) => [...values.keys()])]);
  return {
    sql: statements.join(";"),
    settings: reset.size === 0 ? state.settings : afterReset(state.settings, reset, startup),
    mayChangeLevel: reset.has("quorate.read") || reset.has("quorate.max_staleness"),
  };
}

const sameTempBuffers = (left = noSettings, right = noSettings): boolean =>
  left.values.get("temp_buffers") === right.values.get("temp_buffers");
