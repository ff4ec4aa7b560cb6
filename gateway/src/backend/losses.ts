/**
 * Servers that were lost over the gateway's own queries for a waiter: those on a new connection, and those that make
 * its settings. They count like those of the client's own request, because they may be what crashes the servers.
 */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { type Endpoint, sameEndpoint } from "../route/endpoint.ts";
import type { Connection } from "./connection.ts";
import type { Place } from "./waiters.ts";

export type FirstLoss = { readonly firstMs: number; readonly endpoint: Endpoint | undefined };

export const secondLoss: WireError = wireError(
  "ERROR",
  "57P02",
  "a second server was lost while the gateway prepared this request: it does not try a third one",
  {
    detail: "The request was not executed.",
    hint: "A query of the gateway or a setting of the session may be what crashes the servers. Check their logs.",
  },
);

/** A node that is going down may still take a connection. Only a fixed server comes back in the same term. */
export function isAnotherServer(first: FirstLoss | undefined, { usage, endpoint }: Connection): boolean {
  if (first === undefined) {
    return false;
  }
  return endpoint.term === 0 ? usage.connectedAtMs >= first.firstMs : !sameEndpoint(first.endpoint, endpoint);
}

/** Of those without a request: logins, and the gateway itself. */
const ofPlaces = new WeakMap<Place, FirstLoss>();

/** Counts the loss. True: it is the second one. */
export function losesServer(place: Place, server: Connection, nowMs: number): boolean {
  const first = ofPlaces.get(place);
  ofPlaces.set(place, first ?? { firstMs: nowMs, endpoint: server.endpoint });
  return place.client.losesServer?.(server) ?? isAnotherServer(first, server);
}
