/** The part of a login in which the client shows who it is. There is one kind for each method. */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Secret } from "@quorate/wire/scram.ts";
import type { Refusal } from "../entry/access-rules.ts";

export type Step =
  /** The client answers these bytes with one message. */
  | { readonly kind: "ask"; readonly bytes: Buffer }
  /** `keys` log in to servers. `bytes` end the dialogue, unless the role is refused. */
  | { readonly kind: "proved"; readonly keys: Secret; readonly bytes?: Buffer }
  | { readonly kind: "refused"; readonly error: Refusal };

/** It is called once, at once or in a later turn of the transport. */
export type Next = (step: Step) => void;

export interface Dialogue {
  /** Of one message of the client. */
  readonly maxBytes: number;
  begin(next: Next): void;
  /** `body` is valid only during the call. */
  answer(body: Buffer, next: Next): void;
}

export const refused = (error: Refusal): Step => ({ kind: "refused", error });

export const malformed = (text: string): Step => refused(wireError("FATAL", "08P01", text));

export const wrongPassword = (user: string): WireError =>
  wireError("FATAL", "28P01", `password authentication failed for user "${user}"`);

/** Of a SASLInitialResponse. */
export function readInitialResponse(
  body: Buffer,
  offered: readonly string[],
): { readonly kind: "read"; readonly mechanism: string; readonly text: string } | Step {
  const zero = body.indexOf(0);
  const mechanism = zero < 0 ? "" : body.toString("latin1", 0, zero);
  const length = zero >= 0 && body.length >= zero + 5 ? body.readInt32BE(zero + 1) : -1;
  if (!offered.includes(mechanism)) {
    return malformed("client selected an invalid SASL authentication mechanism");
  }
  if (length < 0 || zero + 5 + length !== body.length) {
    return malformed("malformed SASL initial response");
  }
  return { kind: "read", mechanism, text: body.toString("utf8", zero + 5) };
}
