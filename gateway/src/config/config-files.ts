/**
 * The files that the configuration names. They are read once, and go to all workers: so all have the same, also while
 * files are being replaced, and a worker that is started again needs none.
 */
import { readFileSync } from "node:fs";
import type { SecureContext } from "node:tls";
import { isDeepStrictEqual } from "node:util";
import { messageOf, readPasswordFile, readTextFile } from "@quorate/common";
import { authoritiesIn } from "@quorate/config/logins-config.ts";
import { jwtKeysOf } from "@quorate/config/rest-config.ts";
import { clientContext, endPointHash, pemOf, serverContext } from "@quorate/wire/secure-context.ts";
import { type Config, ConfigError } from "./config.ts";

export type ConfigFiles = {
  /** What clients see. */
  readonly tls: { readonly cert: string; readonly key: string } | undefined;
  /** What clients' certificates are checked by. */
  readonly clientCa?: string | undefined;
  /** Of `logins.ldap.bindDn`. */
  readonly bindPassword?: string | undefined;
  /** What servers' certificates are checked by. */
  readonly serverCa: string | undefined;
  /** Password of the gateway's own account. */
  readonly password: string | undefined;
  readonly fleetKey: string | undefined;
  readonly rest:
    | { readonly password: string | undefined; readonly jwtSecret: string | undefined }
    | undefined;
};

/** Throws if one of them can't be used. */
export function readFiles({
  tls,
  rest,
  fleet,
  logins,
  sidecarTls,
  sidecarTokenFile,
  authentication: { passwordFile },
}: Config): ConfigFiles {
  const files: ConfigFiles = {
    tls: tls && { cert: read("tls.certFile", tls.certFile), key: read("tls.keyFile", tls.keyFile) },
    clientCa: logins?.certificate?.ca,
    bindPassword:
      logins?.ldap?.passwordFile &&
      read("logins.ldap.passwordFile", logins.ldap.passwordFile, readPasswordFile),
    serverCa: sidecarTls && read("sidecarTls.ca", sidecarTls.ca),
    password:
      passwordFile === undefined ? undefined : read("authentication.passwordFile", passwordFile).trim(),
    fleetKey: fleet && read("fleet.keyFile", fleet.keyFile).trim(),
    rest: rest && {
      password: rest.passwordFile && read("rest.passwordFile", rest.passwordFile).trim(),
      jwtSecret: rest.jwtSecretFile && read("rest.jwtSecretFile", rest.jwtSecretFile, readTextFile).trim(),
    },
  };
  if (files.fleetKey !== undefined && files.fleetKey.length < 20) {
    throw new ConfigError("the file that fleet.keyFile names must hold at least 20 random characters");
  }
  if (sidecarTls !== undefined) {
    read("sidecarTls.cert", sidecarTls.cert);
    read("sidecarTls.key", sidecarTls.key);
  }
  if (sidecarTokenFile !== undefined) {
    read("sidecarTokenFile", sidecarTokenFile);
  }
  usable("tls", () => tlsOf(files));
  usable("sidecarTls.ca", () => serverTlsOf(files));
  usable("rest.jwtSecretFile", () => files.rest?.jwtSecret === undefined || jwtKeysOf(files.rest.jwtSecret));
  return files;
}

/** What is unchanged stays the same object: transports keep what they make of each for good. */
export function tlsOf({ tls, clientCa }: ConfigFiles, before?: Tls): Tls | undefined {
  if (tls === undefined) {
    return undefined;
  }
  const [cert, key] = [Buffer.from(tls.cert), Buffer.from(tls.key)];
  const pem = before && pemOf(before.context);
  const clients = clientCa === undefined ? undefined : authoritiesIn(clientCa);
  if (pem?.certificates.equals(cert) && pem.key.equals(key) && isDeepStrictEqual(pem.clients, clients)) {
    return before;
  }
  return { context: serverContext(cert, key, clients), endPointHash: endPointHash(cert) };
}

/** In a cluster with certificates Postgres, too, shows one of its authority, and wants TLS. */
export function serverTlsOf({ serverCa }: ConfigFiles): SecureContext | undefined {
  return serverCa === undefined ? undefined : clientContext(Buffer.from(serverCa));
}

function read(setting: string, file: string, textOf = (name: string) => readFileSync(name, "utf8")): string {
  try {
    return textOf(file);
  } catch (error) {
    throw new ConfigError(`the file that ${setting} names can't be read: ${messageOf(error)}`);
  }
}

function usable(setting: string, make: () => unknown): void {
  try {
    make();
  } catch (error) {
    throw new ConfigError(`the certificate or key that ${setting} names can't be used: ${messageOf(error)}`);
  }
}

export type Tls = {
  readonly context: SecureContext;
  /** The hash for channel binding. */
  readonly endPointHash: Buffer;
};
