/**
 * Server connections for clients that have shown no password of PostgreSQL. The gateway logs in with a password of its
 * own, and names the role (extension/src/logins/delegation.c).
 */
import { delegatePassword } from "@quorate/config/login-roles.ts";
import type { Secret } from "@quorate/wire/scram.ts";
import type { Endpoint } from "../route/endpoint.ts";
import type { PoolHost } from "./pool-host.ts";

/** They hold no password, because sessions outlive its rotation. Each login gets new ones, as with SCRAM. */
export const delegatedKeys = (): Secret => ({ password: "", delegated: true });

export const isDelegated = (keys: Secret | undefined): boolean => keys !== undefined && "delegated" in keys;

/** What answers this server's challenge. The old server of an import isn't ours, unless that is a major upgrade. */
export function secretFor(
  keys: Secret | undefined,
  host: Pick<PoolHost, "ownPassword">,
  { foreign }: Endpoint,
): Secret | undefined {
  if (!isDelegated(keys)) {
    return keys;
  }
  const password = foreign?.database === undefined ? host.ownPassword() : undefined;
  return password === undefined ? undefined : { password: delegatePassword(password) };
}
