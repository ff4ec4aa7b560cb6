/** The login at a foreign PostgreSQL, with sslmode as libpq treats it. */
import type { ConnectionOptions } from "node:tls";
import type pg from "pg";
import { codeOf, messageOf } from "../errors.ts";
import { requireChannelBinding } from "./channel-binding.ts";

/** The part of an import's request that says how to log in. */
type Login = {
  readonly source: {
    readonly host: string;
    readonly port: number;
    readonly user: string;
    readonly database: string;
    readonly sslmode: string;
    readonly options?: string | undefined;
    readonly rootCert?: string | undefined;
    readonly cert?: string | undefined;
    readonly needsChannelBinding?: boolean | undefined;
  };
  readonly secret: { readonly password?: string | undefined; readonly key?: string | undefined };
};

export function tlsChecks({ source: { sslmode, rootCert } }: Login): "nothing" | "authority" | "name" {
  if (sslmode === "verify-full") {
    return "name";
  }
  return sslmode === "verify-ca" || rootCert !== undefined ? "authority" : "nothing";
}

function tlsOptions(login: Login): ConnectionOptions {
  const { host, rootCert, cert } = login.source;
  const checks = tlsChecks(login);
  return {
    host,
    ca: rootCert,
    cert,
    key: login.secret.key,
    rejectUnauthorized: checks !== "nothing",
    ...(checks !== "name" && { checkServerIdentity: () => undefined }),
  };
}

export function loginConfig(login: Login, usesTls: boolean): pg.ClientConfig {
  const { host, port, user, database, options, needsChannelBinding } = login.source;
  const missing = () =>
    Promise.reject(new Error("it asks for a password: give it in --password-file or PGPASSWORD"));
  const password = login.secret.password || missing;
  const config = { host, port, user, database, password, options, ssl: usesTls && tlsOptions(login) };
  return needsChannelBinding === true ? requireChannelBinding(config) : config;
}

const hasNoTls = (error: unknown): boolean => /does not support SSL/.test(messageOf(error));

/**
 * Calls `connect` with the kind of connection that sslmode asks for. With "prefer" and "allow" it then tries the other
 * kind, if the server has no TLS or its pg_hba.conf refuses the first kind.
 */
export async function connectBySslMode<T>(
  login: Login,
  connect: (config: pg.ClientConfig) => Promise<T>,
): Promise<T> {
  // libpq never uses TLS on a Unix socket.
  const sslmode = login.source.host.startsWith("/") ? "disable" : login.source.sslmode;
  const usesTls = sslmode !== "disable" && sslmode !== "allow";
  try {
    return await connect(loginConfig(login, usesTls));
  } catch (first) {
    if (!["prefer", "allow"].includes(sslmode) || !(codeOf(first) === "28000" || hasNoTls(first))) {
      throw first;
    }
    return await connect(loginConfig(login, !usesTls)).catch((second: unknown) =>
      Promise.reject(hasNoTls(second) ? first : second),
    );
  }
}
