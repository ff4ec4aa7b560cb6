/**
 * What becomes of the messages that a client sends: a session is in one phase, and `step` is the only way from one to
 * another. Pure.
 */
import type { WireError } from "@quorate/wire/errors.ts";

/** Told once: without an error, or why no server can be had; `raw`: the server's own words. */
export type Greeted = (error: WireError | undefined, raw: Buffer | undefined) => void;

export type Phase =
  /** They are handled as they come. */
  | { readonly kind: "open"; readonly keeps: false }
  /** It has just logged in, and waits to hear what a server says of itself. They are kept, as in all that `keeps`. */
  | { readonly kind: "greeting"; readonly keeps: true; readonly greeted: Greeted }
  /** It waits for a server connection. */
  | { readonly kind: "waiting"; readonly keeps: true }
  /** Its follower has yet to replay what it has seen, or its server has yet to confirm the defaults of its login. */
  | { readonly kind: "catching up"; readonly keeps: true }
  /** The next message waits until everything before it has been answered. */
  | { readonly kind: "draining"; readonly keeps: true }
  /** Something has to happen on the server before the next message. */
  | { readonly kind: "preparing"; readonly keeps: true }
  /** RESET has gone too far: settings are set back before the client gets its ReadyForQuery, which has this status. */
  | { readonly kind: "restoring"; readonly keeps: true; readonly status: number }
  /**
   * The server is being asked what the session has left behind. If the server is lost in the meantime, that stays
   * unknown.
   */
  | { readonly kind: "looking"; readonly keeps: true }
  /** Its server gets nothing more: another node leads, or a cancel request is on its way there. */
  | { readonly kind: "parting"; readonly keeps: true }
  /** It goes to another process, with what is kept. */
  | { readonly kind: "leaving"; readonly keeps: true }
  /** The client has left; its server connection may still have to be cleaned. */
  | { readonly kind: "gone"; readonly keeps: false };

export const open: Phase = { kind: "open", keeps: false };
export const waiting: Phase = { kind: "waiting", keeps: true };
export const catchingUp: Phase = { kind: "catching up", keeps: true };
export const draining: Phase = { kind: "draining", keeps: true };
export const preparing: Phase = { kind: "preparing", keeps: true };
export const looking: Phase = { kind: "looking", keeps: true };
export const parting: Phase = { kind: "parting", keeps: true };
export const leaving: Phase = { kind: "leaving", keeps: true };
export const gone: Phase = { kind: "gone", keeps: false };
export const greeting = (greeted: Greeted): Phase => ({ kind: "greeting", keeps: true, greeted });
export const restoring = (status: number): Phase => ({ kind: "restoring", keeps: true, status });

type Kind = Phase["kind"];

/** How a server is lost, from any phase in which there is one. */
const loss: readonly Kind[] = ["open", "waiting"];

/** Where each phase may lead; every one may lead to "gone". */
const edges: Readonly<Record<Kind, readonly Kind[]>> = {
  open: [...loss, "catching up", "draining", "preparing", "restoring", "looking", "parting", "leaving"],
  greeting: ["open"],
  waiting: ["open", "waiting", "catching up", "leaving"],
  "catching up": [...loss, "catching up"],
  draining: [...loss, "restoring"],
  preparing: loss,
  restoring: loss,
  looking: ["open"],
  leaving: ["open"],
  parting: [...loss, "restoring"],
  gone: [],
};

/** A client that has left stays away, whatever is still answered. */
export function step(from: Phase, to: Phase): Phase {
  if (from.kind === "gone") {
    return from;
  }
  if (to.kind !== "gone" && !edges[from.kind].includes(to.kind)) {
    throw new Error(`a session can't go from "${from.kind}" to "${to.kind}"`);
  }
  return to;
}
