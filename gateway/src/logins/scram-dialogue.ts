/** A login with the role's password, checked against the server's verifier. */
import { saslContinue, saslFinal, saslMechanisms } from "@quorate/wire/build.ts";
import { maxSaslMessageBytes } from "@quorate/wire/codec.ts";
import { mockVerifier, readVerifier, ScramServer, type ScramServerResult } from "@quorate/wire/scram.ts";
import type { UserEntry } from "./access.ts";
import {
  type Dialogue,
  malformed,
  type Next,
  readInitialResponse,
  refused,
  type Step,
  wrongPassword,
} from "./dialogue.ts";

const plus = "SCRAM-SHA-256-PLUS";

export class ScramDialogue implements Dialogue {
  readonly maxBytes = maxSaslMessageBytes;
  readonly #user: string;
  readonly #entry: UserEntry | undefined;
  readonly #mockSecret: Buffer;
  readonly #endPointHash: Buffer | undefined;
  #scram: ScramServer | undefined;

  /** `endPointHash`: for channel binding, if the client has TLS. */
  constructor(
    user: string,
    entry: UserEntry | undefined,
    mockSecret: Buffer,
    endPointHash: Buffer | undefined,
  ) {
    this.#user = user;
    this.#entry = entry;
    this.#mockSecret = mockSecret;
    this.#endPointHash = endPointHash;
  }

  get #offered(): readonly string[] {
    return this.#endPointHash === undefined ? ["SCRAM-SHA-256"] : [plus, "SCRAM-SHA-256"];
  }

  begin(next: Next): void {
    next({ kind: "ask", bytes: saslMechanisms(this.#offered) });
  }

  answer(body: Buffer, next: Next): void {
    next(
      this.#scram === undefined ? this.#first(body) : this.#step(this.#scram.final(body.toString("utf8"))),
    );
  }

  #first(body: Buffer): Step {
    const read = readInitialResponse(body, this.#offered);
    if (read.kind !== "read") {
      return read;
    }
    this.#scram = new ScramServer(
      readVerifier(this.#entry?.verifier ?? "") ?? mockVerifier(this.#mockSecret, this.#user),
      read.mechanism === plus ? this.#endPointHash : undefined,
      this.#endPointHash !== undefined,
      readVerifier(this.#entry?.formerVerifier ?? ""),
    );
    return this.#step(this.#scram.first(read.text));
  }

  #step(result: ScramServerResult): Step {
    switch (result.kind) {
      case "continue":
        return { kind: "ask", bytes: saslContinue(result.text) };
      case "malformed":
        return malformed(result.reason);
      case "wrong":
        return refused(wrongPassword(this.#user));
      case "ok":
        return this.#entry?.expired === false
          ? { kind: "proved", keys: result.keys, bytes: saslFinal(result.text) }
          : refused(wrongPassword(this.#user));
      default:
        return result satisfies never;
    }
  }
}
