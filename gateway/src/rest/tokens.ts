/** Who asks: the role and the claims of a request's JWT. */
import { type JwtKey, jwksUrlOf, jwtKeysOf, type RestConfig } from "@quorate/config/rest-config.ts";
import { compactVerify, decodeProtectedHeader, type JWK } from "jose";
import { ProviderKeys } from "./provider-keys.ts";
import { Refused } from "./refusals.ts";
import type { Warn } from "./setup.ts";

export type Caller = {
  readonly role: string;
  readonly claims: string;
  readonly authenticated: boolean;
  /** The address and port of its connection. */
  readonly peer?: string;
};
type Claims = Readonly<Record<string, unknown>>;
/** `text` keeps numbers that JavaScript would round. */
type Verified = { readonly claims: Claims; readonly text: string };
type Rules = Pick<RestConfig, "anonRole" | "jwtAudience" | "jwtRoleClaim">;

const maxCached = 1_000;
const skewSeconds = 30;
const nobody: Verified = { claims: {}, text: "{}" };
const badToken = (message: string) => new Refused(401, "PGRST301", message);
const badClaims = (message: string) => new Refused(401, "PGRST303", message);

function checkClaims(claims: Claims, audience: string | undefined, nowSeconds: number): void {
  for (const [name, sign, message] of [
    ["exp", -1, "JWT expired"],
    ["nbf", 1, "JWT not yet valid"],
    ["iat", 1, "JWT issued at future"],
  ] as const) {
    const time = claims[name] === undefined ? nowSeconds : claims[name];
    if (typeof time !== "number") {
      throw badClaims(`The JWT '${name}' claim must be a number`);
    }
    if (sign * (time - nowSeconds) > skewSeconds) {
      throw badClaims(message);
    }
  }
  if (audience !== undefined && ![claims["aud"]].flat().includes(audience)) {
    throw badClaims("JWT not in audience");
  }
}

function readClaims(payload: Uint8Array): Verified {
  const text = Buffer.from(payload).toString().trim();
  try {
    return { text, claims: JSON.parse(text.startsWith("{") ? text : "") };
  } catch {
    throw badClaims("Parsing claims failed");
  }
}

function keyIdOf(token: string): string | undefined {
  const parts = token.split(".").length;
  if (parts !== 3) {
    throw badToken(
      token === "" ? "Empty JWT is sent in Authorization header" : `Expected 3 parts in JWT; got ${parts}`,
    );
  }
  try {
    return decodeProtectedHeader(token).kid;
  } catch {
    throw badToken("JWT cryptographic operation failed");
  }
}

/** `path`: the names of the objects that lead to it. */
export const claimAt = (claims: Claims, path: readonly string[]): unknown =>
  path.reduce<unknown>(
    (at, key) => (typeof at === "object" ? (at as Claims | null)?.[key] : undefined),
    claims,
  );

/** Which tokens are genuine, for REST and for logins. */
export class Signatures {
  readonly #provider: ProviderKeys | undefined;
  #keys: readonly JwtKey[];
  /** Only the signature's check is saved. Times are checked for each request. */
  readonly #cache = new Map<string, Verified>();

  constructor(keys: ProviderKeys | readonly JwtKey[]) {
    this.#provider = keys instanceof ProviderKeys ? keys : undefined;
    this.#keys = keys instanceof ProviderKeys ? [] : keys;
  }

  /** Also checks its times and its audience. */
  async verify(token: string, audience: string | undefined, nowMs: number): Promise<Verified> {
    if (this.#provider !== undefined) {
      const keys = await this.#provider.for(keyIdOf(token), nowMs);
      if (keys !== this.#keys) {
        this.#keys = keys;
        this.#cache.clear();
      }
    }
    const verified = this.#cache.get(token) ?? (await this.#verify(token));
    checkClaims(verified.claims, audience, nowMs / 1_000);
    return verified;
  }

  async #verify(token: string): Promise<Verified> {
    const keys = this.#keys;
    if (keys.length === 0 && this.#provider === undefined) {
      throw new Refused(500, "PGRST300", "Server lacks JWT secret");
    }
    const id = keyIdOf(token);
    for (const key of keys.filter(({ kid }) => id === undefined || kid === undefined || kid === id)) {
      const signed = await compactVerify(token, key as JWK).catch(() => undefined);
      if (signed !== undefined) {
        const verified = readClaims(signed.payload);
        if (this.#cache.size >= maxCached) {
          this.#cache.delete(this.#cache.keys().next().value as string);
        }
        if (keys === this.#keys) {
          this.#cache.set(token, verified);
        }
        return verified;
      }
    }
    throw badToken("No suitable key or wrong key type");
  }
}

export class Tokens {
  readonly #rules: Rules;
  readonly #signatures: Signatures;

  constructor(rules: Rules, secret: string | undefined, warn: Warn = () => {}) {
    const url = secret === undefined ? undefined : jwksUrlOf(secret);
    const keys = secret === undefined ? [] : jwtKeysOf(secret);
    this.#rules = rules;
    this.#signatures = new Signatures(url === undefined ? keys : new ProviderKeys({ url }, warn));
  }

  async callerOf(authorization: string | undefined, nowMs: number): Promise<Caller> {
    const { anonRole, jwtAudience, jwtRoleClaim } = this.#rules;
    const token = /^bearer( |$)/i.test(authorization ?? "") ? authorization?.slice(6).trim() : undefined;
    const { claims, text } =
      token === undefined ? nobody : await this.#signatures.verify(token, jwtAudience, nowMs);
    const role = claimAt(claims, jwtRoleClaim) ?? anonRole;
    if (role === undefined) {
      throw new Refused(401, "PGRST302", "Anonymous access is disabled");
    }
    // For PostgreSQL "none" is the authenticator itself, and a longer name is its first 63 bytes.
    if (typeof role !== "string" || /^(none)?$|\0/.test(role) || Buffer.byteLength(role) > 63) {
      throw badClaims("The JWT's role is not the name of a role");
    }
    const comma = Object.keys(claims).length === 0 ? "" : ",";
    return {
      role,
      claims: claims["role"] === role ? text : `${text.slice(0, -1)}${comma}"role":${JSON.stringify(role)}}`,
      authenticated: role !== anonRole,
    };
  }
}
