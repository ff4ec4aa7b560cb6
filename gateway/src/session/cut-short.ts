/** Whether a request that was cut short is made again, elsewhere or later. Pure. */

import type { WireError } from "@quorate/wire/errors.ts";
import { errorCondition } from "../backend/extension-protocol.ts";
import { nature } from "../facts/nature.ts";

/** How it was cut short. */
export type Cut =
  /** By an error of its own, with which the server has undone its transaction: a follower's refusal, our cancel. */
  | "refused"
  /** The server has ended its connection and, before that, undone its transaction (57P01). */
  | "ended"
  /** The connection was lost, and it is unknown how far the server had got. */
  | "lost";

/** What is left of a request, in the server's own words. */
export type Left = "nothing" | "part" | undefined;

/** Only the extension tells this (extension/src/clients/outcome.c). Other servers leave it open. */
export function leftOf(lastWords: WireError | undefined): Left {
  const condition = lastWords && errorCondition(lastWords);
  if (condition === "nothing_committed") {
    return "nothing";
  }
  return condition === "partly_committed" ? "part" : undefined;
}

/**
 * `worst`: the nature of all that the request executes. Nothing is done twice; and a request over which a second server
 * is lost may be what ends servers: it brings down two, not all.
 */
export function mayRepeat(cut: Cut, worst: number, second: boolean, left: Left): boolean {
  if (cut === "refused") {
    return worst !== nature.commits;
  }
  if (second || left === "part") {
    return false;
  }
  return cut === "lost" ? worst === nature.reads : worst !== nature.commits || left === "nothing";
}

/** After a leader has ended a request, this is the time in which it may become known that the node stops. */
const knownToStopWithinMs = 1_000;

/**
 * After 57P01 a request is repeated if the node stops leading. If the node continues, somebody wanted this request to
 * end. "ask": open a connection, which shows which of the two it is.
 */
export function afterEnd(stopsLeading: boolean, waitedMs: number): "repeat" | "wait" | "ask" {
  if (stopsLeading) {
    return "repeat";
  }
  return waitedMs < knownToStopWithinMs ? "wait" : "ask";
}
