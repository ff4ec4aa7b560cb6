/** A gateway's access rules as lines of pg_hba.conf, for a server that clients reach directly (docs/leave.md). Pure. */

import { isIP } from "node:net";
import type { z } from "zod";
import { linesOfFile } from "./access-lines.ts";
import { isLoopback } from "./config-file.ts";
import { gatewayConfigSchema, isAmbiguous } from "./gateway-config.ts";
import { gatewayOf, type RecordedSection } from "./gateway-section.ts";
import type { SidecarConfig } from "./sidecar-config.ts";

/** The sidecar keeps the lines in this file of the data directory, so that a stock server on a copy gets them. */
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

export type AccessRule = NonNullable<z.infer<typeof gatewayConfigSchema>["access"]>[number];

/** `access` is that setting of a gateway, as it was written. */
export const rulesOf = (access: unknown): AccessRule[] =>
  gatewayConfigSchema.shape.access.parse(access ?? [{ action: "allow" }]) ?? [];

export const hbaOfAccess = (access: unknown, needsTls: boolean): string[] =>
  linesOfRules(rulesOf(access), needsTls, "scram-sha-256");

export function linesOfRules(rules: readonly AccessRule[], needsTls: boolean, admission: string): string[] {
  return rules.flatMap(({ type, database, user, address, action }) => {
    const isOnlyTls = needsTls && action === "allow";
    if (isOnlyTls && type === "hostnossl") {
      return [];
    }
    const who = [database, user].map((names) => [names].flat().map(word).join());
    const method = action === "allow" ? admission : "reject";
    return [address]
      .flat()
      .map((each) => [isOnlyTls ? "hostssl" : type, ...who, withMask(each), method].join(" "));
  });
}

/** A name of pg_hba.conf as a rule must write it. A group has no other form. */
export const asRuleName = (name: string): string =>
  isAmbiguous(name) && !name.startsWith("+") ? `/^${name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}$` : name;

/** The rules of a node's `accessFile`. Undefined: it had none, and admitted everybody. */
export function accessOfHba(text: string): object[] | undefined {
  const lines = linesOfFile(text);
  if (lines.join() === "host all all all scram-sha-256") {
    return undefined;
  }
  const unquoted = (word: string): string => word.replace(/^(\+?)"(.*)"$/, "$1$2").replaceAll('""', '"');
  const names = (field = ""): string[] =>
    (field.match(/(?:"[^"]*"|[^",])+/g) ?? []).map(unquoted).map(asRuleName);
  const rules = lines.flatMap((line) => {
    const [type, database, user, address = "", method] = line.match(/(?:"[^"]*"|[^" ])+/g) ?? [];
    const action = method === "reject" ? "reject" : "allow";
    // An address such as ALL was the name of a host, and matched nobody.
    return isAmbiguous(address)
      ? []
      : [{ type, database: names(database), user: names(user), address, action }];
  });
  return rules.length > 0 ? rules : [{ action: "reject" }];
}

export const hbaOfNode = (config: SidecarConfig, record: RecordedSection): string[] =>
  hbaOfAccess(gatewayOf(config, record).access, clientsNeedTls(config));

export const accessFileText = (config: SidecarConfig, record: RecordedSection): string =>
  [
    "# Written by the sidecar: its gateway's access rules, as lines for pg_hba.conf.",
    ...hbaOfNode(config, record),
    "",
  ].join("\n");
