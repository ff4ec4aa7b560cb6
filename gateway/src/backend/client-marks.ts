/**
 * With `logClients`, a server process logs for which client it works. The secrets keep a client from naming another one
 * (extension/src/clients/client_log.c).
 */
import { hash, randomUUID } from "node:crypto";
import { deadLink, type Link, type WholeSession } from "../transport/transport.ts";
import type { Connection } from "./connection.ts";
import { literal } from "./settings.ts";
import type { Waiter } from "./waiters.ts";

/** What each server was told last, and the secret that it expects next. */
const told = new WeakMap<Connection, { readonly who: string; readonly secret: string }>();

/** A session of REST sends a message of this type before each request. Its text says who asks. */
export const callerMessage = "W".charCodeAt(0);
export const maxCallerLength = 500;

/** By the link of a session, or by a sharded session. */
const callers = new WeakMap<Link | WholeSession, string>();

/** The text only adds to the session's own address, so a client that poses as REST can't hide by it. */
export function noteCaller(session: Link | WholeSession, body: Buffer): void {
  callers.set(session, body.toString("latin1", 0, maxCallerLength).replace(/[^ -~]/g, "?"));
}

function nameOf({ link, own }: Waiter): string {
  // A connection of its own gets only one mark.
  const caller = own ? undefined : callers.get(link.whole ?? link);
  return link === deadLink
    ? "the gateway"
    : `the client ${link.peer}${caller === undefined ? "" : `, which serves ${caller}`}`;
}

export const lacksMark = (server: Connection, client: Waiter): boolean =>
  told.get(server)?.who !== nameOf(client);

/** The caller must send this statement before all others, and close the connection if it may have failed. */
export function markSql(server: Connection, client: Waiter): string {
  const [who, secret] = [nameOf(client), randomUUID()];
  const value = `${told.get(server)?.secret ?? "-"} ${hash("sha256", secret)} ${who}`;
  told.set(server, { who, secret });
  return `SELECT pg_catalog.set_config('quorate_own.client',${literal(value)},true)`;
}
