/** The old server, for our own sessions and for pg_dump. Both treat sslmode as libpq does. */

import { writeFile } from "node:fs/promises";
import path from "node:path";
import { rootCertificates } from "node:tls";
import { hostPort } from "@quorate/common";
import { connectBySslMode, loginConfig } from "@quorate/common/postgres/source-login.ts";
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import pg from "pg";
import { formerLeader } from "../leaders.ts";
import { clientConfig, type Server } from "../server.ts";
import { leftOutSessionSql } from "./left-out.ts";

/** Connects once, to learn whether the server admits us with TLS or without. */
function admitsWithTls(name: string, spec: ImportSpec): Promise<boolean> {
  return connectBySslMode(spec, async (config) => {
    const client = new pg.Client(await clientConfig({ name, isOurs: false, address: async () => config }));
    client.on("error", () => undefined);
    await client.connect().finally(() => void client.end().catch(() => undefined));
    return config.ssl !== false;
  }).catch((error: unknown) => {
    // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
    throw new Error(`can't connect to ${name}`, { cause: error });
  });
}

/** With the old server at this address. */
export function specAt(spec: ImportSpec, { host, port }: { host: string; port: number }): ImportSpec {
  return { ...spec, source: { ...spec.source, host, port } };
}

/** `shard`: whose nodes the spec names. */
export function oldServer(spec: ImportSpec, shard?: string): Server {
  const { host, port, database, sslmode } = spec.source;
  const name = `${hostPort(host, port)}/${database}`;
  const triesTls = sslmode !== "disable" && sslmode !== "allow";
  if (spec.upgradeOf !== undefined) {
    const nodes = spec.upgradeOf.map((node) => ({
      config: loginConfig(specAt(spec, node), triesTls),
      sidecar: hostPort(node.host, node.grpcPort),
    }));
    return formerLeader(`the old ${shard ?? "cluster"}'s ${database}`, nodes, shard);
  }
  let usesTls = sslmode === "prefer" || sslmode === "allow" ? undefined : triesTls;
  return {
    name,
    isOurs: false,
    sessionSql: leftOutSessionSql(spec),
    async address() {
      usesTls ??= await admitsWithTls(name, spec);
      return loginConfig(spec, usesTls);
    },
  };
}

/** pg_dump sets the other settings that decide how a constant is written. */
const dumpOptions =
  "-c standard_conforming_strings=on -c timezone=UTC -c bytea_output=hex -c quote_all_identifiers=off";

const withoutInherited = (): Record<string, undefined> =>
  Object.fromEntries(
    Object.keys(process.env).flatMap((name) => (name.startsWith("PG") ? [[name, undefined]] : [])),
  );

/** For a database of this node. */
export async function ownEnvironment(server: Server): Promise<Record<string, string | undefined>> {
  const { host, port, user, database, options = "" } = await server.address();
  return {
    ...withoutInherited(),
    PGHOST: host,
    PGPORT: String(port),
    PGUSER: user,
    PGDATABASE: database,
    PGOPTIONS: `${options} ${dumpOptions}`.trim(),
  };
}

/** Arguments would show in `ps`. `directory` is private, and takes the files. */
export async function libpqEnvironment(
  { source, secret }: ImportSpec,
  directory: string,
): Promise<Record<string, string | undefined>> {
  const file = async (name: string, text: string | undefined): Promise<string> => {
    // A file that is missing keeps libpq from looking into the home directory.
    if (text !== undefined) {
      await writeFile(path.join(directory, name), text, { mode: 0o600 });
    }
    return path.join(directory, name);
  };
  const system = source.sslmode.startsWith("verify") ? rootCertificates.join("\n") : undefined;
  return {
    ...withoutInherited(),
    PGHOST: source.host,
    PGPORT: String(source.port),
    PGUSER: source.user,
    PGDATABASE: source.database,
    PGPASSWORD: secret.password,
    PGCONNECT_TIMEOUT: "10",
    PGOPTIONS: `${source.options ?? ""} ${dumpOptions}`.trim(),
    PGCHANNELBINDING: source.needsChannelBinding === true ? "require" : undefined,
    PGSSLMODE: source.sslmode,
    PGSSLROOTCERT: await file("root.crt", source.rootCert ?? system),
    PGSSLCERT: await file("client.crt", source.cert),
    PGSSLKEY: await file("client.key", secret.key),
  };
}
