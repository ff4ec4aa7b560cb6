/** Returns a free connection to a client that waits. First the connection gets the client's settings. */

import type { WireError } from "@quorate/wire/errors.ts";
import { lacksMark, markSql } from "./client-marks.ts";
import type { Connection } from "./connection.ts";
import { secondLoss } from "./losses.ts";
import type { Queues } from "./queues.ts";
import { noSettings, type Settings, settingsChangeSql } from "./settings.ts";
import type { Place, Waiter } from "./waiters.ts";

export interface HandoverHost {
  nowMs(): number;
  logsClients(): boolean;
  /** The client has gone meanwhile. */
  release(server: Connection): void;
  /** The client needs another connection. */
  waitAgain(place: Place): void;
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
    return server.state.settings.same(client.settings) && !this.#needsMark(server, client);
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
    if (server.state.usedTemp && !sameTempBuffers(server.state.settings, settings)) {
      server.dismiss(); // its process can't have more or less of them any more
      this.#host.waitAgain(place);
      return;
    }
    const mark = this.#needsMark(server, client) ? markSql(server, client) : "";
    const change = settingsChangeSql(server.state.settings, settings);
    const sql = mark !== "" && change !== "" ? `${mark};${change}` : mark + change;
    if (sql === "") {
      this.attach(server, client);
      client.granted(server);
      return;
    }
    this.#queues.serve(place);
    server.internal(sql, (result) => {
      const waits = this.#queues.served(place);
      if (server.phase === "closed") {
        if (waits && this.#host.givesUp(place, server)) {
          client.refused(secondLoss, undefined);
        } else if (waits) {
          this.#host.waitAgain(place);
        }
      } else if (result.error !== undefined) {
        this.#refused(server, result.error, waits ? place : undefined, mark !== "");
      } else if (waits) {
        this.attach(server, client);
        client.granted(server);
      } else {
        server.state.setSettings(settings);
        this.#host.release(server);
      }
    });
  }

  /** All changes are one implicit transaction: nothing has been set. But nobody knows whether a mark has arrived. */
  #refused(server: Connection, error: WireError, place: Place | undefined, hadMark: boolean): void {
    const clean = server.state.settings.same(noSettings);
    if (clean && !hadMark) {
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

const sameTempBuffers = (left: Settings, right: Settings): boolean =>
  left.values.get("temp_buffers") === right.values.get("temp_buffers");
