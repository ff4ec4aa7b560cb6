/** How a client shows a directory's password, a token or a certificate. Others say whether it is good. */
import { X509Certificate } from "node:crypto";
import { passwordRequest, saslContinue, saslMechanisms } from "@quorate/wire/build.ts";
import { maxTokenMessageBytes } from "@quorate/wire/codec.ts";
import { bearerChallenge, readBearerToken } from "@quorate/wire/oauth-bearer.ts";
import type { PeerCertificate } from "../transport/transport.ts";
import { type Dialogue, malformed, type Next, readInitialResponse, type Step } from "./dialogue.ts";

/** Only the log gets `reason` and `identity`. */
export type Verdict =
  | { readonly kind: "good"; readonly identity: string }
  | { readonly kind: "wrong"; readonly reason: string }
  /** Nobody could say. */
  | { readonly kind: "unavailable"; readonly reason: string };

export interface Checker {
  /** It ends within a time of its own. `secret` isn't empty. */
  check(user: string, secret: string): Promise<Verdict>;
}

export const wrong = (reason: string): Verdict => ({ kind: "wrong", reason });

/** Returns the last step of a login with this secret. */
export type Judge = (secret: string, next: Next) => void;

/** Nothing is asked. */
export const decided = (step: Step): Dialogue => ({
  maxBytes: 0,
  begin: (next) => next(step),
  answer: (_, next) => next(step),
});

export const passwordDialogue = (judge: Judge): Dialogue => ({
  maxBytes: maxTokenMessageBytes,
  begin: (next) => next({ kind: "ask", bytes: passwordRequest }),
  answer: (body, next) =>
    body.length > 0 && body.indexOf(0) === body.length - 1
      ? judge(body.toString("utf8", 0, body.length - 1), next)
      : next(malformed("invalid password packet size")),
});

/** A client without a good token is told where to get one. It must acknowledge that, and then gets the error. */
export function bearerDialogue(judge: Judge, issuer: string, scope: string): Dialogue {
  let refusal: Step | undefined;
  return {
    maxBytes: maxTokenMessageBytes,
    begin: (next) => next({ kind: "ask", bytes: saslMechanisms(["OAUTHBEARER"]) }),
    answer(body, next) {
      const read = refusal ?? readInitialResponse(body, ["OAUTHBEARER"]);
      if (read.kind !== "read") {
        next(read);
        return;
      }
      const token = readBearerToken(read.text);
      if (token === undefined) {
        next(malformed("malformed OAUTHBEARER message"));
        return;
      }
      judge(token, (step) => {
        refusal = step.kind === "refused" && step.error.code.startsWith("28") ? step : undefined;
        next(
          refusal === undefined ? step : { kind: "ask", bytes: saslContinue(bearerChallenge(issuer, scope)) },
        );
      });
    },
  };
}

/** As PostgreSQL's method `cert` without a map: the common name is the role. */
export function judgeCertificate(user: string, shown: PeerCertificate | undefined): Verdict {
  if (shown === undefined) {
    return wrong("the client has shown no certificate");
  }
  if (shown.problem !== undefined) {
    return wrong(`the certificate is not valid: ${shown.problem}`);
  }
  const certificate = new X509Certificate(shown.der);
  // Several common names are an array.
  const name: unknown = certificate.toLegacyObject().subject?.CN;
  return name === user
    ? { kind: "good", identity: `${user}, serial number ${certificate.serialNumber}` }
    : wrong(`the certificate is for ${JSON.stringify(name ?? null)}`);
}
