/** The secrets of REST in the cluster's record. They are encrypted, because the record is copied and shown. */
import { createCipheriv, createDecipheriv, createHmac, randomBytes } from "node:crypto";
import { SecretFile } from "@quorate/common";
import { type RestSecrets, restSecretsSchema } from "@quorate/config/rest-config.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";

function keyOf({ gateway }: SidecarConfig): Buffer {
  if (gateway === undefined) {
    throw new Error("this node has no account for gateways");
  }
  return createHmac("sha256", new SecretFile(gateway.passwordFile).value).update("rest").digest();
}

export function seal(config: SidecarConfig, secrets: RestSecrets): string {
  const nonce = randomBytes(12);
  const cipher = createCipheriv("aes-256-gcm", keyOf(config), nonce);
  const hidden = Buffer.concat([cipher.update(JSON.stringify(secrets)), cipher.final()]);
  return Buffer.concat([nonce, cipher.getAuthTag(), hidden]).toString("base64");
}

/** Undefined if there are none, or if the gateways had another password then. */
export function unseal(config: SidecarConfig, sealed: string | undefined): RestSecrets | undefined {
  if (sealed === undefined) {
    return undefined;
  }
  const bytes = Buffer.from(sealed, "base64");
  try {
    const cipher = createDecipheriv("aes-256-gcm", keyOf(config), bytes.subarray(0, 12));
    cipher.setAuthTag(bytes.subarray(12, 28));
    return restSecretsSchema.parse(
      JSON.parse(Buffer.concat([cipher.update(bytes.subarray(28)), cipher.final()]).toString()),
    );
  } catch {
    return undefined;
  }
}
