/** Secrets in the cluster's record. They are encrypted, because the record is copied and shown. */
import { createCipheriv, createDecipheriv, createHmac, randomBytes } from "node:crypto";

const keyOf = (password: string, purpose: string): Buffer =>
  createHmac("sha256", password).update(purpose).digest();

export function sealWith(password: string, purpose: string, secrets: object): string {
  const nonce = randomBytes(12);
  const cipher = createCipheriv("aes-256-gcm", keyOf(password, purpose), nonce);
  const hidden = Buffer.concat([cipher.update(JSON.stringify(secrets)), cipher.final()]);
  return Buffer.concat([nonce, cipher.getAuthTag(), hidden]).toString("base64");
}

/** Undefined: none of the passwords opens it. */
export function openWith(passwords: readonly string[], purpose: string, sealed: string): unknown {
  const bytes = Buffer.from(sealed, "base64");
  for (const password of passwords) {
    try {
      const cipher = createDecipheriv("aes-256-gcm", keyOf(password, purpose), bytes.subarray(0, 12));
      cipher.setAuthTag(bytes.subarray(12, 28));
      return JSON.parse(Buffer.concat([cipher.update(bytes.subarray(28)), cipher.final()]).toString());
    } catch {
      // During a rotation, another one may fit.
    }
  }
  return undefined;
}
