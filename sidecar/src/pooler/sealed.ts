/** The secrets of REST, and the key of the company's certificate, in the cluster's record, sealed with the gateways' password. */

import { SecretFile } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import type { PublicCertificate } from "@quorate/config/public-certificate.ts";
import { type RestSecrets, restSecretsSchema } from "@quorate/config/rest-config.ts";
import { openWith, sealWith } from "@quorate/config/sealing.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { z } from "zod";

export function passwordOf({ gateway }: SidecarConfig): SecretFile {
  if (gateway === undefined) {
    throw new Error("this node has no account for gateways");
  }
  return new SecretFile(gateway.passwordFile);
}

export function seal(
  config: SidecarConfig,
  secrets: RestSecrets,
  password = passwordOf(config).value,
): string {
  return sealWith(password, "rest", secrets);
}

/** Returns undefined if there are no secrets, or if they were sealed with another password of the gateways. */
export function unseal(config: SidecarConfig, sealed: string | undefined): RestSecrets | undefined {
  try {
    return sealed === undefined
      ? undefined
      : restSecretsSchema.parse(openWith(passwordOf(config).accepted, "rest", sealed));
  } catch {
    return undefined;
  }
}

type Recorded = ClusterRecord["certificate"];

export const sealCertificate = ({ cert, key }: PublicCertificate, password: string): Recorded => ({
  cert,
  sealedKey: sealWith(password, "certificate", { key }),
});

/** Returns undefined if there is none, or if this node can't open its key. */
export function openCertificate(config: SidecarConfig, recorded: Recorded): PublicCertificate | undefined {
  try {
    const opened = recorded && openWith(passwordOf(config).accepted, "certificate", recorded.sealedKey);
    return recorded && { cert: recorded.cert, ...z.object({ key: z.string() }).parse(opened) };
  } catch {
    return undefined;
  }
}
