/** Ends the sessions of Postgres whose certificates are no longer trusted. The extension and TLS refuse new ones. */
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { holderOf, parseTrust, type Trust, validGeneration } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { askPostgres } from "../cluster/cluster-settings.ts";

/** pg_stat_ssl truncates names at this length. */
const maxLength = 63;

/** A truncated name may match an innocent session, which then has to connect again. */
export function isDistrusted({ roots, version, revoked }: Trust, subject: string, issuer: string): boolean {
  const { name, generation } = holderOf(subject);
  const names =
    subject.length < maxLength
      ? [name]
      : revoked.map((each) => each.name).filter((each) => each.startsWith(name));
  const issuers = roots.map((root) =>
    `/${new X509Certificate(root).subject.replaceAll("\n", "/")}`.slice(0, maxLength),
  );
  return (
    names.some((each) => generation < validGeneration(each, revoked)) ||
    (version > 0 && !issuers.includes(issuer))
  );
}

/** Returns the subjects of those that were ended. */
export async function endDistrustedSessions(config: SidecarConfig): Promise<string[]> {
  const trust = parseTrust(readFileSync(nodePaths(config.dir).tls.ca, "utf8"));
  if (trust.version === 0 && trust.revoked.length === 0) {
    return [];
  }
  const sessions = await askPostgres(
    config,
    "select pid, client_dn, issuer_dn from pg_stat_ssl where client_dn is not null",
  );
  const ended = sessions.filter((each) =>
    isDistrusted(trust, String(each["client_dn"]), String(each["issuer_dn"])),
  );
  if (ended.length > 0) {
    const pids = `{${ended.map((each) => each["pid"]).join()}}`;
    await askPostgres(config, "select pg_terminate_backend(pid) from unnest($1::int[]) pid", pids);
  }
  return ended.map((each) => String(each["client_dn"]));
}
