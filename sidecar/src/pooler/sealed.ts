/** The secrets of REST in the cluster's record. They are encrypted, because the record is copied and shown. */
import { createCipheriv, createDecipheriv, createHmac, randomBytes } from "node:crypto";
import { SecretFile } from "@quorate/common";
import { type RestSecrets, restSecretsSchema } from "@quorate/config/rest-config.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";

function passwordOf({ gateway }: SidecarConfig): SecretFile {
  if (gateway === undefined) {
    throw new Error("this node has no account for gateways");
  }
  return new SecretFile(gateway.passwordFile);
}

const keyOf = (password: string): Buffer => createHmac("sha256", password).update("rest").digest();

export function seal(
  config: SidecarConfig,
  secrets: RestSecrets,
  password = passwordOf(config).value,
): string {
  const nonce = randomBytes(12);
  const cipher = createCipheriv("aes-256-gcm", keyOf(password), nonce);
  const hidden = Buffer.concat([cipher.update(JSON.stringify(secrets)), cipher.final()]);
  return Buffer.concat([nonce, cipher.getAuthTag(), hidden]).toString("base64");
}

/** Undefined if there are none, or if the gateways had another password then. */
export function unseal(config: SidecarConfig, sealed: string | undefined): RestSecrets | undefined {
  try {
    return sealed === undefined
      ? undefined
      : passwordOf(config)
          .accepted.map((each) => open(sealed, each))
          .find(Boolean);
  } catch {
    return undefined;
  }
}

function open(sealed: string, password: string): RestSecrets | undefined {
  const bytes = Buffer.from(sealed, "base64");
  try {
    const cipher = createDecipheriv("aes-256-gcm", keyOf(password), bytes.subarray(0, 12));
    cipher.setAuthTag(bytes.subarray(12, 28));
    return restSecretsSchema.parse(
      JSON.parse(Buffer.concat([cipher.update(bytes.subarray(28)), cipher.final()]).toString()),
    );
  } catch {
    return undefined;
  }
}
