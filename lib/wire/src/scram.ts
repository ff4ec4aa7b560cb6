/**
 * SCRAM-SHA-256 (RFC 5802, 7677) on both sides, without a password anywhere: the client's proof is checked against
 * the server's stored verifier, and the ClientKey that the proof reveals logs in to the server, which has the same
 * verifier. The ClientKey is as good as a password for this one verifier; it stays in memory only.
 */
import {
  createHmac,
  createSecretKey,
  hash,
  pbkdf2,
  pbkdf2Sync,
  randomBytes,
  timingSafeEqual,
} from "node:crypto";
import { createRequire } from "node:module";
import { promisify } from "node:util";

export type Verifier = {
  readonly iterations: number;
  readonly salt: Buffer;
  readonly storedKey: Buffer;
  readonly serverKey: Buffer;
};

/** What logs in to a server that has the verifier. */
export type ScramKeys = {
  readonly clientKey: Buffer;
  readonly verifier: Verifier;
};

/** Only the gateway itself has a password; its users have keys. `delegated`: it logs in for a user who has none. */
export type Secret = ScramKeys | { readonly password: string; readonly delegated?: true };

/** By a key object: with bytes as the key this takes fifteen times as long. */
const hmac = (key: Buffer, text: string) => createHmac("sha256", createSecretKey(key)).update(text).digest();
const sha256 = (bytes: Buffer): Buffer => hash("sha256", bytes, "buffer");

function xor(left: Buffer, right: Buffer): Buffer {
  return Buffer.from(left.map((byte, at) => byte ^ (right[at] as number)));
}

/** `SCRAM-SHA-256$4096:salt$storedKey:serverKey`, as in pg_authid. */
export function readVerifier(text: string): Verifier | undefined {
  const found = /^SCRAM-SHA-256\$(\d{1,9}):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)$/.exec(
    text,
  );
  if (found === null) {
    return undefined;
  }
  const verifier = {
    iterations: Number(found[1]),
    salt: Buffer.from(found[2] as string, "base64"),
    storedKey: Buffer.from(found[3] as string, "base64"),
    serverKey: Buffer.from(found[4] as string, "base64"),
  };
  return verifier.storedKey.length === 32 && verifier.serverKey.length === 32 ? verifier : undefined;
}

const iterationsOfOurs = 4096;
const maxIterations = 1_000_000;

/** What a role's password is stored as, so that no statement (and so no log) ever holds the password. */
export function scramVerifier(
  password: string,
  salt: Buffer = randomBytes(16),
  iterations = iterationsOfOurs,
): string {
  checkPassword(password);
  return verifierText(derive(password, salt, iterations).verifier);
}

/** The same in another thread, because a client has chosen the iterations, and other clients must not wait for them. */
export async function scramVerifierAsync(password: string, wantedIterations: number): Promise<string> {
  checkPassword(password);
  const [salt, iterations] = [randomBytes(16), Math.min(wantedIterations, maxIterations)];
  const salted = await promisify(pbkdf2)(prepared(password), salt, iterations, 32, "sha256");
  return verifierText(keysOf(salted, salt, iterations).verifier);
}

function checkPassword(password: string): void {
  if (!/^\P{Cc}+$/u.test(password)) {
    throw new RangeError("a password must not be empty, or have control characters");
  }
}

function verifierText({ iterations, salt, storedKey, serverKey }: Verifier): string {
  const [saltText, stored, server] = [salt, storedKey, serverKey].map((bytes) => bytes.toString("base64"));
  return `SCRAM-SHA-256$${iterations}:${saltText}$${stored}:${server}`;
}

/** For a user that doesn't exist: the same dialogue, which can't succeed. The salt must not change between attempts. */
export function mockVerifier(secret: Buffer, user: string): Verifier {
  const salt = createHmac("sha256", secret).update(user).digest().subarray(0, 16);
  return { iterations: iterationsOfOurs, salt, storedKey: randomBytes(32), serverKey: randomBytes(32) };
}

export type ScramServerResult =
  | { readonly kind: "continue"; readonly text: string }
  | { readonly kind: "ok"; readonly text: string; readonly keys: ScramKeys }
  | { readonly kind: "wrong" }
  | { readonly kind: "malformed"; readonly reason: string };

/** The server's side of one dialogue with a client. */
export class ScramServer {
  readonly #verifier: Verifier;
  readonly #former: Verifier | undefined;
  /** The certificate's hash when the client chose SCRAM-SHA-256-PLUS. */
  readonly #binding: Buffer | undefined;
  readonly #offeredPlus: boolean;
  #header = "";
  #firstBare = "";
  #serverFirst = "";
  #nonce = "";

  /** `former`: of a password that still counts. It needs the same salt. */
  constructor(verifier: Verifier, binding: Buffer | undefined, offeredPlus: boolean, former?: Verifier) {
    this.#former = former;
    this.#verifier = verifier;
    this.#binding = binding;
    this.#offeredPlus = offeredPlus;
  }

  /** Taken apart at its commas: a pattern for all of it would go back and forth over what a stranger has sent. */
  first(message: string): ScramServerResult {
    const [flag = "", authzid = "", name = "", nonce = ""] = message.split(",", 4);
    if (authzid.startsWith("a=")) {
      return { kind: "malformed", reason: "client uses authorization identity, but it is not supported" };
    }
    const binds = flag.startsWith("p=");
    if ((!binds && flag !== "n" && flag !== "y") || authzid !== "" || !name.startsWith("n=")) {
      return { kind: "malformed", reason: "malformed SCRAM message" };
    }
    if (!/^r=[\x21-\x7e]+$/.test(nonce)) {
      return { kind: "malformed", reason: "malformed SCRAM message" };
    }
    if (binds && flag !== "p=tls-server-end-point") {
      return { kind: "malformed", reason: "unsupported SCRAM channel-binding type" };
    }
    if (binds !== (this.#binding !== undefined)) {
      return { kind: "malformed", reason: "the selected mechanism and the channel-binding flag don't agree" };
    }
    if (flag === "y" && this.#offeredPlus) {
      return {
        kind: "malformed",
        reason:
          "SCRAM channel binding negotiation error: the client supports it and thinks the server does not",
      };
    }
    const header = `${flag},,`;
    this.#header = header;
    this.#firstBare = message.slice(header.length);
    this.#nonce = nonce.slice(2) + randomBytes(18).toString("base64");
    const salt = this.#verifier.salt.toString("base64");
    this.#serverFirst = `r=${this.#nonce},s=${salt},i=${this.#verifier.iterations}`;
    return { kind: "continue", text: this.#serverFirst };
  }

  final(message: string): ScramServerResult {
    const found = /^(c=([A-Za-z0-9+/=]+),r=([^,]+)),p=([A-Za-z0-9+/=]+)$/.exec(message);
    if (found === null) {
      return { kind: "malformed", reason: "malformed SCRAM message" };
    }
    const [, withoutProof = "", binding = "", nonce = "", proofText = ""] = found;
    const expected = Buffer.concat([Buffer.from(this.#header), this.#binding ?? Buffer.alloc(0)]).toString(
      "base64",
    );
    if (binding !== expected) {
      return { kind: "malformed", reason: "SCRAM channel binding check failed" };
    }
    if (nonce !== this.#nonce) {
      return { kind: "malformed", reason: "malformed SCRAM message: nonce does not match" };
    }
    const proof = Buffer.from(proofText, "base64");
    if (proof.length !== 32) {
      return { kind: "malformed", reason: "malformed SCRAM message: malformed proof" };
    }
    const authMessage = `${this.#firstBare},${this.#serverFirst},${withoutProof}`;
    for (const verifier of [
      this.#verifier,
      ...(this.#former?.salt.equals(this.#verifier.salt) ? [this.#former] : []),
    ]) {
      const clientKey = xor(proof, hmac(verifier.storedKey, authMessage));
      if (timingSafeEqual(sha256(clientKey), verifier.storedKey)) {
        const signature = hmac(verifier.serverKey, authMessage).toString("base64");
        return { kind: "ok", text: `v=${signature}`, keys: { clientKey, verifier } };
      }
    }
    return { kind: "wrong" };
  }
}

/** SASLprep. As in PostgreSQL, a password that it refuses is used as it is. */
function prepared(password: string): string {
  if (/^[ -~]*$/.test(password)) {
    return password;
  }
  // Only now: its tables take 9 MB.
  const saslprep: (text: string) => string = createRequire(import.meta.url)("@mongodb-js/saslprep");
  try {
    return saslprep(password) || password;
  } catch {
    return password;
  }
}

function derive(password: string, salt: Buffer, iterations: number): ScramKeys {
  const salted = pbkdf2Sync(prepared(password), salt, Math.min(iterations, maxIterations), 32, "sha256");
  return keysOf(salted, salt, iterations);
}

function keysOf(salted: Buffer, salt: Buffer, iterations: number): ScramKeys {
  const clientKey = hmac(salted, "Client Key");
  return {
    clientKey,
    verifier: {
      iterations,
      salt,
      storedKey: sha256(clientKey),
      serverKey: hmac(salted, "Server Key"),
    },
  };
}

/** The client's side towards a server, from keys. */
export class ScramClient {
  readonly #secret: Secret;
  readonly #nonce = randomBytes(18).toString("base64");
  #serverSignature = "";

  constructor(secret: Secret) {
    this.#secret = secret;
  }

  first(): string {
    return `n,,n=,r=${this.#nonce}`;
  }

  /** Undefined if the server's verifier isn't the one that the keys belong to. */
  final(serverFirst: string): string | undefined {
    const found = /^r=([^,]+),s=([A-Za-z0-9+/=]+),i=(\d+)$/.exec(serverFirst);
    if (found === null) {
      return undefined;
    }
    const [, nonce = "", salt = "", iterations = ""] = found;
    const keys =
      "password" in this.#secret
        ? derive(this.#secret.password, Buffer.from(salt, "base64"), Number(iterations))
        : this.#secret;
    const { clientKey, verifier } = keys;
    if (!nonce.startsWith(this.#nonce) || Number(iterations) !== verifier.iterations) {
      return undefined;
    }
    if (!verifier.salt.equals(Buffer.from(salt, "base64"))) {
      return undefined;
    }
    const withoutProof = `c=biws,r=${nonce}`;
    const authMessage = `n=,r=${this.#nonce},${serverFirst},${withoutProof}`;
    this.#serverSignature = hmac(verifier.serverKey, authMessage).toString("base64");
    return `${withoutProof},p=${xor(clientKey, hmac(verifier.storedKey, authMessage)).toString("base64")}`;
  }

  verify(serverFinal: string): boolean {
    return serverFinal === `v=${this.#serverSignature}`;
  }
}
