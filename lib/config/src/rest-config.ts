/** The section `rest` of gateway.json (docs/rest.md explains it). */
import { createPublicKey, generateKeyPairSync, hash, type webcrypto } from "node:crypto";
import { z } from "zod";
import { isProviderUrl } from "./logins-config.ts";

const name = z.string().regex(/^[^\0]{1,63}$/, "must be a name of 1 to 63 characters");
const bytes = z
  .int()
  .min(1)
  .max(256 * 2 ** 20);

export const restConfigSchema = z.strictObject({
  host: z.string().optional(),
  port: z.int().min(1).max(65_535).default(3000),
  plainHttp: z.boolean().default(false),
  pathPrefix: z
    .string()
    .regex(/^(\/[\w.-]+)+$/, "must be like /rest/v1")
    .optional(),
  database: name,
  user: name.default("authenticator"),
  passwordFile: z.string().optional(),
  schemas: z.array(name).min(1).max(1_000).default(["public"]),
  extraSearchPath: z.array(name).max(100).default(["public"]),
  anonRole: name.optional(),
  jwtSecretFile: z.string().optional(),
  jwtAudience: z.string().min(1).optional(),
  jwtRoleClaim: z.array(z.string()).min(1).default(["role"]),
  preRequest: z
    .string()
    .regex(/^[\w$]+(\.[\w$]+)?$/, "must be the name of a function, such as auth.check")
    .optional(),
  corsOrigins: z.array(z.string()).default(["*"]),
  read: z
    .string()
    .regex(
      /^(leader|current|eventual|bounded\([1-9]\d{0,5}m?s\))$/,
      "must be leader, current, eventual or like bounded(500ms)",
    )
    .default("leader"),
  channel: name.optional(),
  maxRows: z.int().min(1).optional(),
  aggregates: z.boolean().default(false),
  plans: z.boolean().default(false),
  txEnd: z.enum(["commit", "commit-allow-override", "rollback", "rollback-allow-override"]).default("commit"),
  openApi: z.enum(["follow-privileges", "ignore-privileges", "disabled"]).default("follow-privileges"),
  rootSpec: name.optional(),
  publicUrl: z.url().optional(),
  sessions: z.int().min(1).max(1_000).default(16),
  waiting: z.int().min(0).max(100_000).default(1_000),
  connections: z.int().min(1).max(1_000_000).default(4_000),
  bodyBytes: bytes.default(10 * 2 ** 20),
  answerBytes: bytes.default(32 * 2 ** 20),
  requestMs: z.int().min(100).max(3_600_000).default(60_000),
});

export type RestConfig = z.infer<typeof restConfigSchema>;

export const restSecretsSchema = z.object({ password: z.string(), jwtSecret: z.string() });
export type RestSecrets = z.infer<typeof restSecretsSchema>;

/** As Quorate names them, beside gateway.json. */
export const restFiles = { passwordFile: "rest.password", jwtSecretFile: "rest.jwt" } as const;

export type JwtKey = webcrypto.JsonWebKey & { kid?: string };
const minSecretBytes = 32;

function isUsable(key: JwtKey): boolean {
  return key.kty === "oct"
    ? Buffer.from(key.k ?? "", "base64url").length >= minSecretBytes
    : key.d === undefined && createPublicKey({ key: { ...key }, format: "jwk" }).type === "public";
}

/** Also in quotes, behind a name, or without its scheme. */
const looksLikeUrl = /[a-z]:\/\/|^["'<]?[\w-]{1,63}\.[\w.:-]{2,255}\//i;

function addressIn(text: string): unknown {
  if (!/^[{[]/.test(text)) {
    return looksLikeUrl.test(text) ? text : undefined;
  }
  try {
    return JSON.parse(text).jwks_uri;
  } catch {
    return undefined; // jwtKeysOf refuses it
  }
}

/** Where the keys are fetched, if the text is a URL or has a `jwks_uri`. A URL is public, so it is never a secret. */
export function jwksUrlOf(text: string): URL | undefined {
  const address = addressIn(text);
  if (address === undefined) {
    return undefined;
  }
  if (typeof address !== "string" || !isProviderUrl(address)) {
    throw new Error("a URL is no secret: give only the https:// URL of a JWK set, without a password");
  }
  return new URL(address);
}

/**
 * The stored form of a URL. A program that takes a bare URL for a secret finds a key with which
 * nobody can sign.
 */
export function storedJwtSecret(text: string): string {
  const url = text.startsWith("{") ? undefined : jwksUrlOf(text);
  const key = url && generateKeyPairSync("ed25519").publicKey.export({ format: "jwk" });
  return url === undefined ? text : JSON.stringify({ jwks_uri: url.href, keys: [key] });
}

/** Of a secret, a JWK or a JWK set. None, if they are fetched. */
export function jwtKeysOf(text: string): JwtKey[] {
  if (jwksUrlOf(text) !== undefined) {
    return [];
  }
  try {
    const read = /^[{[]/.test(text)
      ? JSON.parse(text)
      : { kty: "oct", k: Buffer.from(text).toString("base64url") };
    const keys: JwtKey[] = read.keys ?? [read];
    // A public key that was taken for a secret would let everybody sign.
    if (keys.length > 0 && keys.every(isUsable) && !text.includes("-----BEGIN")) {
      return keys;
    }
  } catch {
    // Its message may quote the secret.
  }
  throw new Error(
    `give a secret of at least ${minSecretBytes} bytes, or public keys as a JWK or a JWK set (not as PEM)`,
  );
}

/** Answers 200 once the schema is read, with the revision as its ETag. */
export const revisionPath = "/.well-known/quorate/ready";

/** Shows whether a gateway has these settings. It is short, so that it can't confirm a guess of the secrets. */
export function revisionOf(
  { passwordFile: _, jwtSecretFile: __, ...settings }: RestConfig,
  secrets: { readonly password: string | undefined; readonly jwtSecret: string | undefined },
): string {
  return `"${hash("sha256", JSON.stringify([settings, secrets.password, secrets.jwtSecret])).slice(0, 4)}"`;
}
