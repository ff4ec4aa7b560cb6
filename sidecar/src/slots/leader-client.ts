/** A connection to the leader's Postgres, as the user that replicates. */
import { readTlsFiles } from "@quorate/common";
import { readSecret } from "@quorate/config/config-file.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import pg from "pg";
import type { Peer } from "../conninfo.ts";

const timeoutMs = 5_000;

/** pg sends `replication`, although its types lack it. */
type Purpose = pg.ClientConfig & { readonly replication?: "true" };

/** The client is not connected yet. Its errors reach only those who wait for something. */
export function leaderClient(
  { replication, tls }: SidecarConfig,
  { host, port }: Peer,
  purpose: Purpose,
): pg.Client {
  const client = new pg.Client({
    ...(tls === undefined ? {} : { ssl: readTlsFiles(tls) }),
    host,
    port,
    user: replication.user,
    password: readSecret(replication.passwordFile, "replication.passwordFile"),
    connectionTimeoutMillis: timeoutMs,
    keepAlive: true,
    keepAliveInitialDelayMillis: 10_000,
    ...purpose,
  });
  client.on("error", () => undefined);
  return client;
}
