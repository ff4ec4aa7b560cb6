/** Fresh logins of the cluster's own roles. Connections that exist hide a broken login until the next leader change. */

import { codeOf, messageOf, readTlsFiles } from "@quorate/common";
import { readsWithoutProof } from "@quorate/common/postgres/local-sql.ts";
import { readSecret } from "@quorate/config/config-file.ts";
import type pg from "pg";
import type { Peer } from "../conninfo.ts";
import { badCertificate, fixForConnection, fixForLogin, fixForOwnLogin, type Login } from "./login-advice.ts";
import type { Facts, Failure } from "./probe.ts";
import { isBreakage, isRefusal, openSession, reasonOf } from "./sessions.ts";

export { fixForLogin };

type Target = pg.ClientConfig & { readonly replication?: string };

/** Returns the error with which the login or the statement is refused. It throws for a failure that is no refusal. */
async function tryLogin(
  { config, watch }: Facts,
  { user, passwordFile }: Login,
  target: Target,
  statement: string,
): Promise<unknown> {
  const { tls } = config;
  watch(passwordFile);
  if (tls !== undefined) {
    watch(tls.cert);
    watch(tls.ca);
  }
  const password = readSecret(passwordFile, "passwordFile");
  const session = openSession({ ...target, user, password, ssl: tls !== undefined && readTlsFiles(tls) });
  try {
    await session.sql(statement);
    return undefined;
  } catch (error) {
    if (isRefusal(error) || badCertificate.test(codeOf(error) ?? "")) {
      return error;
    }
    throw error;
  } finally {
    session.end();
  }
}

/** A limit of the role or of WAL senders. A server that is merely full says "too many clients" or "slots are reserved". */
const isOverLimit = (error: unknown): boolean =>
  codeOf(error) === "53300" && /connections for (role|database)|max_wal_senders/.test(messageOf(error));

const unlessOverLimit = (error: unknown): unknown => (isOverLimit(error) ? error : Promise.reject(error));

/** The two nodes disagree about a password or an authority. Nobody can tell which one is wrong. */
const isMismatch = (error: unknown): boolean =>
  codeOf(error) === "28P01" ||
  (/certificate/.test(messageOf(error)) && !/CERT_HAS_EXPIRED|CERT_ALTNAME/.test(codeOf(error) ?? "")) ||
  /^ERR_SSL_/.test(codeOf(error) ?? "");

/** Unlike the catalog, these differ from one machine to the next. */
const isOfMachine = (error: unknown): boolean =>
  badCertificate.test(codeOf(error) ?? "") ||
  /pg_hba|could not (access file|load library)/.test(messageOf(error));

/**
 * Logs in to this node, as the others would after its election, and then to its leader, as this node would after a
 * restart.
 */
async function bothLogins(
  facts: Facts,
  login: Login,
  target: Target,
  statement: string,
  ifOfMachine?: Pick<Failure, "stops">,
): Promise<Failure | null> {
  const { config, status } = facts;
  const logIn = ({ host, port }: Peer): Promise<unknown> =>
    tryLogin(facts, login, { host, port, ...target }, statement).catch(unlessOverLimit);
  const own = await logIn({ host: config.host, port: config.ports.postgres });
  if (own !== undefined) {
    const mend = fixForLogin(own, login, status.node);
    return { reason: reasonOf(own), mend, ...(isOfMachine(own) && ifOfMachine) };
  }
  const leader = facts.leader();
  // The leader has the same catalog, and each login would cost it a process, a TLS handshake and its clients' time.
  if (leader === null || facts.isAfterWrites === true) {
    return null;
  }
  const name = status.leader ?? "the leader";
  try {
    const refused = await logIn(leader);
    // A leader that is broken says so itself.
    if (refused === undefined || isBreakage(refused)) {
      return null;
    }
    // The same login has just worked here. So a leader change fixes it, and this node must be allowed to take over.
    return {
      reason: `${name} says: ${reasonOf(refused)}`,
      mend: fixForLogin(refused, login, name),
      ...(!isMismatch(refused) && { stops: [] }),
    };
  } catch (error) {
    if (facts.leader() === null || !/^E(CONNREFUSED|HOSTUNREACH|NOTFOUND)$/.test(codeOf(error) ?? "")) {
      throw error;
    }
    return {
      reason: `it streams from ${name}, but a new connection fails: ${messageOf(error)}`,
      mend: fixForConnection(error, status.node, leader),
      // The leader's machine was reached, and nothing listens there.
      ...(codeOf(error) === "ECONNREFUSED" && { stops: [] }),
    };
  }
}

export function replicationLogin(facts: Facts): Promise<Failure | null> {
  return bothLogins(facts, facts.config.replication, { replication: "true" }, "SHOW port");
}

/** It needs the rights of the gateway's own question (gateway/src/logins/directory.ts). */
const lookupSql = `select a.rolpassword is null, a.rolcanlogin, a.rolvaliduntil < pg_catalog.now(), r.rolsuper, d.datallowconn,
    pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT')
  from pg_catalog.pg_authid a join pg_catalog.pg_roles r on r.rolname = a.rolname, pg_catalog.pg_database d
  where a.rolname = current_user and d.datname = 'postgres'`;

const ofGateway = { database: "postgres", options: readsWithoutProof };

export async function gatewayLogin(facts: Facts): Promise<Failure | null> {
  const { gateway } = facts.config;
  const ifOfMachine = { stops: ["lead", "login", "serve"] } as const;
  return gateway === undefined ? null : await bothLogins(facts, gateway, ofGateway, lookupSql, ifOfMachine);
}

/** Logs in only to this node, and returns or throws as tryLogin() does. */
export function ownGatewayLogin(facts: Facts, gateway: Login, more: pg.ClientConfig): Promise<unknown> {
  const { host, ports } = facts.config;
  return tryLogin(facts, gateway, { host, port: ports.postgres, ...ofGateway, ...more }, "select");
}

/** Checks the sidecar's own login, which the cluster's record, backups and slots need. */
export async function sidecarLogin({ sql, status }: Facts): Promise<Failure | null> {
  try {
    await sql("select");
    return null;
  } catch (error) {
    if (!isRefusal(error)) {
      throw error;
    }
    return { reason: reasonOf(error), mend: fixForOwnLogin(error, status.node) };
  }
}
