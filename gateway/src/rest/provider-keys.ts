/** The public keys of an identity provider, fetched from its JWK set when requests need them. */
import type { JwtKey } from "@quorate/config/rest-config.ts";
import { createRemoteJWKSet, customFetch } from "jose";
import { Refused } from "./refusals.ts";
import type { Warn } from "./setup.ts";

/** A key that the provider has withdrawn counts for at most this long, or for a day while it can't be asked. */
const [freshMs, keptMs] = [5 * 60_000, 24 * 3_600_000];
/** Anybody can send tokens with unknown key ids. */
const pauseMs = 10_000;
const maxBytes = 1024 * 1024;

async function fetchBounded(url: string, options: RequestInit): Promise<Response> {
  const { status, body } = await fetch(url, options);
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of body ?? []) {
    bytes += chunk.length;
    if (bytes > maxBytes) {
      throw new Error(`the JWK set has more than ${maxBytes} bytes`);
    }
    chunks.push(chunk);
  }
  if (status !== 200) {
    throw new Error(`the provider answers with status ${status}`);
  }
  return new Response(Buffer.concat(chunks));
}

export class ProviderKeys {
  readonly #set: ReturnType<typeof createRemoteJWKSet>;
  readonly #warn: Warn;
  #keys: readonly JwtKey[] = [];
  #fetchedAtMs = Number.NEGATIVE_INFINITY;
  #triedAtMs = Number.NEGATIVE_INFINITY;
  #hasFailed = false;
  #fetching: Promise<void> | undefined;

  constructor(url: URL, warn: Warn) {
    this.#set = createRemoteJWKSet(url, { timeoutDuration: 5_000, [customFetch]: fetchBounded });
    this.#warn = warn;
  }

  /** For a token with this key id. The same array until they are fetched again. */
  async for(id: string | undefined, nowMs: number): Promise<readonly JwtKey[]> {
    const ageMs = Math.abs(nowMs - this.#fetchedAtMs);
    const isKnown = ageMs < keptMs && this.#keys.some(({ kid }) => id === undefined || kid === id);
    if (!isKnown || ageMs >= freshMs) {
      if (Math.abs(nowMs - this.#triedAtMs) >= pauseMs) {
        this.#fetching ??= this.#fetch(nowMs);
      }
      // A provider that hangs holds up known keys only once.
      await (isKnown && this.#hasFailed ? undefined : this.#fetching);
    }
    if (Math.abs(nowMs - this.#fetchedAtMs) >= keptMs) {
      throw new Refused(503, "PGRST300", "The keys for JWTs can't be fetched; the gateway's log says why");
    }
    return this.#keys;
  }

  async #fetch(nowMs: number): Promise<void> {
    this.#triedAtMs = nowMs;
    try {
      await this.#set.reload();
      // With a secret that is published, everybody could sign.
      this.#keys = ((this.#set.jwks()?.keys ?? []) as JwtKey[]).filter(
        ({ kty, d }) => kty !== "oct" && d === undefined,
      );
      this.#fetchedAtMs = nowMs;
      this.#hasFailed = false;
    } catch (error) {
      this.#hasFailed = true;
      this.#warn("REST can't fetch the keys for JWTs", error);
    }
    this.#fetching = undefined;
  }
}
