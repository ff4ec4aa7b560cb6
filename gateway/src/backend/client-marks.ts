/**
 * With `logClients`, a server process logs for which client it works. The secrets keep a client from naming another one
 * (extension/src/clients/client_log.c).
 */
import { hash, randomUUID } from "node:crypto";
import { deadLink } from "../transport/transport.ts";
import type { Connection } from "./connection.ts";
import { literal } from "./settings.ts";
import type { Waiter } from "./waiters.ts";

/** What each server was told last, and the secret that it expects next. */
const told = new WeakMap<Connection, { readonly who: string; readonly secret: string }>();

const nameOf = ({ link }: Waiter): string => (link === deadLink ? "the gateway" : `the client ${link.peer}`);

export const lacksMark = (server: Connection, client: Waiter): boolean =>
  told.get(server)?.who !== nameOf(client);

/** The caller must send this statement before all others, and close the connection if it may have failed. */
export function markSql(server: Connection, client: Waiter): string {
  const [who, secret] = [nameOf(client), randomUUID()];
  const value = `${told.get(server)?.secret ?? "-"} ${hash("sha256", secret)} ${who}`;
  told.set(server, { who, secret });
  return `SELECT pg_catalog.set_config('quorate_own.client',${literal(value)},true)`;
}
