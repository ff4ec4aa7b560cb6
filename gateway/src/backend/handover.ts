/** Returns a free connection to a client that waits. First the connection gets the client's startup parameters and settings. */

import type { WireError } from "@quorate/wire/errors.ts";
import { lacksMark, markSql } from "./client-marks.ts";
import type { Connection } from "./connection.ts";
import { secondLoss } from "./losses.ts";
import type { Queues } from "./queues.ts";
import { type Settings, settingsChangeSql, startupSql, withStartup } from "./settings.ts";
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
    if (server.state.usedTemp && !sameTempBuffers(server.state.settings, settings)) {
      server.dismiss(); // its process can't have more or less of them any more
      this.#host.waitAgain(place);
      return;
    }
    const mark = this.#needsMark(server, client) ? markSql(server, client) : "";
    const startup = startupOn(server, client);
    const starts = !state.startup.same(startup);
    const from = starts ? withStartup(state.settings, state.startup, startup) : state.settings;
    const sql = [mark, starts && startupSql(startup), settingsChangeSql(from, settings)]
      .filter(Boolean)
      .join(";");
    if (sql === "") {
      this.attach(server, client);
      client.granted(server);
      return;
    }
    this.#queues.serve(place);
    server.internal(sql, (result) => {
      const waits = this.#queues.served(place);
      if (starts && result.error === undefined) {
        state.started(startup, settings);
      }
      if (server.phase === "closed") {
        if (waits && this.#host.givesUp(place, server)) {
          client.refused(secondLoss, undefined);
        } else if (waits) {
          this.#host.waitAgain(place);
        }
      } else if (result.error !== undefined) {
        this.#refused(server, result.error, waits ? place : undefined, mark !== "" || starts);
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
   * All changes are one implicit transaction, so no setting has changed. `isUnsure`: nobody knows whether a mark or
   * startup parameters have arrived, which no rollback takes back.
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

const sameTempBuffers = (left: Settings, right: Settings): boolean =>
  left.values.get("temp_buffers") === right.values.get("temp_buffers");
