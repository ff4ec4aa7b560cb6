/** A gateway's access rules as lines of pg_hba.conf, for a server that clients reach directly (docs/leave.md). Pure. */
import { isIP } from "node:net";
import { isLoopback } from "./config-file.ts";
import { gatewayConfigSchema } from "./gateway-config.ts";
import type { SidecarConfig } from "./sidecar-config.ts";

/** The sidecar keeps the lines in this file of the data directory, so that every copy and backup has them. */
export const accessFile = "quorate-access.conf";

/** Whether a node's own gateway refuses clients without TLS. */
export const clientsNeedTls = ({ tls, host, listen = host, postgres }: SidecarConfig): boolean =>
  tls !== undefined && !postgres.allowPlain && !isLoopback(listen);

/** Keywords must stay without quotes, and so must the + of a group. */
function word(name: string): string {
  const [plus, rest] = name.startsWith("+") ? ["+", name.slice(1)] : ["", name];
  return /^[\w.-]+$/.test(rest) ? name : `${plus}"${rest.replaceAll('"', '""').replace(/\p{Cc}/gu, "?")}"`;
}

const withMask = (address: string): string =>
  isIP(address) === 0 ? address : `${address}/${isIP(address) === 4 ? 32 : 128}`;

/** `access` is that setting of a gateway, as it was written. */
export function hbaOfAccess(access: unknown, needsTls: boolean): string[] {
  const rules = gatewayConfigSchema.shape.access.parse(access ?? [{ action: "allow" }]) ?? [];
  return rules.flatMap(({ type, database, user, address, action }) => {
    const isOnlyTls = needsTls && action === "allow";
    if (isOnlyTls && type === "hostnossl") {
      return [];
    }
    const who = [database, user].map((names) => [names].flat().map(word).join());
    const method = action === "allow" ? "scram-sha-256" : "reject";
    return [address]
      .flat()
      .map((each) => [isOnlyTls ? "hostssl" : type, ...who, withMask(each), method].join(" "));
  });
}

export const hbaOfNode = (config: SidecarConfig): string[] =>
  hbaOfAccess(config.pooler.access, clientsNeedTls(config));

export const accessFileText = (config: SidecarConfig): string =>
  [
    "# Written by the sidecar: its gateway's access rules, as lines for pg_hba.conf.",
    ...hbaOfNode(config),
    "",
  ].join("\n");
