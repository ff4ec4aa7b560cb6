/**
 * What to do about a login of one of the cluster's own roles that has failed. A fix is given only for the SQLSTATE or
 * errno that it fixes. Several causes can share a SQLSTATE, and then PostgreSQL's words must match, too. Pure.
 */
import { codeOf, hostPort, messageOf } from "@quorate/common";
import pg from "pg";
import type { Peer } from "../conninfo.ts";

export type Login = {
  readonly user: string;
  readonly passwordFile: string;
};

/** Matches the codes with which TLS rejects a certificate, on either side. */
export const badCertificate =
  /^(ERR_TLS_CERT|ERR_SSL_.*(CERTIFICATE|UNKNOWN_CA)|CERT_|UNABLE_TO_|.*SELF_SIGNED)/;

type Fix = readonly [code: RegExp, words: RegExp, mend: string | ((found: RegExpExecArray) => string)];

const anyWords = /^/;

function firstFix(error: unknown, node: string, fixes: readonly Fix[]): string {
  const [code, message] = [codeOf(error) ?? "", messageOf(error)];
  for (const [codes, words, mend] of fixes) {
    const found = codes.test(code) ? words.exec(message) : null;
    if (found !== null) {
      return typeof mend === "string" ? mend : mend(found);
    }
  }
  const named = code === "" ? "" : ` (${error instanceof pg.DatabaseError ? "SQLSTATE " : ""}${code})`;
  return `Quorate knows no fix for this error${named}. "quorate logs ${node} --postgres" may show its cause.`;
}

/** These fixes are for faults of the Postgres of `node`, whoever logs in. */
const ofServer = (node: string): Fix[] => [
  [
    /^28000$/,
    /pg_hba/,
    `Run "quorate node restart ${node}", which writes pg_hba.conf and run/own/hba.conf again.`,
  ],
  [
    /^53300$/,
    /max_wal_senders/,
    `End some of those in pg_stat_replication on ${node}, or raise max_wal_senders with "quorate cluster set".`,
  ],
  [
    /^53300$/,
    /too many clients|remaining connection slots/,
    `All connections of ${node} are taken. Its check "connections" says who has them.`,
  ],
  [
    /^58P01$/,
    /shared memory segment/,
    `Its files in /dev/shm were removed, for example by RemoveIPC of systemd-logind. Run "quorate node restart ${node}".`,
  ],
  [
    /^(ETIMEDOUT|)$/,
    /timeout|timed out|ETIMEDOUT/,
    `Postgres of ${node} hasn't answered a new connection in time. Check whether its machine is overloaded, its postmaster is stopped, or a firewall drops the packets.`,
  ],
];

const ofCertificates = (node: string): Fix[] => [
  [/^(CERT_HAS_EXPIRED|ERR_SSL_.*CERTIFICATE_EXPIRED)$/, anyWords, `Run "quorate certs renew".`],
  [/^CERT_NOT_YET_VALID$/, anyWords, "Check the clocks of the nodes."],
  [
    /^ERR_TLS_CERT_ALTNAME_INVALID$/,
    anyWords,
    `Check that the address of ${node} leads to that node. If it does, its certificate lacks the address: run "quorate certs renew".`,
  ],
  [
    /^(UNABLE_TO_(GET_ISSUER|VERIFY)|CERT_SIGNATURE_FAILURE|.*SELF_SIGNED|ERR_SSL_.*UNKNOWN_CA)/,
    anyWords,
    `The certificate is from another authority. Check that the address of ${node} leads to a node of this cluster, and that all nodes have the same tls/ca.pem.`,
  ],
];

/** `node` is the one whose Postgres has refused the login. */
export function fixForLogin(error: unknown, { user, passwordFile }: Login, node: string): string {
  const role = pg.escapeIdentifier(user);
  const run = (sql: string): string => `Run in "quorate psql --superuser", in the database postgres: ${sql}`;
  const columnsOf = (table = ""): string =>
    table === "pg_authid" ? " (rolname, rolpassword, rolcanlogin, rolvaliduntil)" : "";
  const typesOf = (routine = ""): string => (routine === "has_database_privilege" ? "(oid, oid, text)" : "");
  return firstFix(error, node, [
    ...ofCertificates(node),
    ...ofServer(node),
    // ALTER ROLE doesn't change this password.
    [
      /^28P01$/,
      anyWords,
      `${passwordFile} must be the same on all nodes: copy the leader's. If it is the same, run "quorate cluster upgrade".`,
    ],
    [/^28000$/, /is not permitted to log in/, run(`ALTER ROLE ${role} LOGIN;`)],
    [/^53300$/, /too many connections for role/, run(`ALTER ROLE ${role} CONNECTION LIMIT -1;`)],
    [/^53300$/, /too many connections for database/, run("ALTER DATABASE postgres CONNECTION LIMIT -1;")],
    [/^42501$/, /WAL sender/, run(`ALTER ROLE ${role} REPLICATION;`)],
    [/^42501$/, /for database/, run(`GRANT CONNECT ON DATABASE postgres TO ${role};`)],
    [
      /^42501$/,
      /for (?:table|view) (pg_\w+)/,
      ([, table]) => run(`GRANT SELECT${columnsOf(table)} ON ${table} TO ${role};`),
    ],
    [
      /^42501$/,
      /for function (\w+)/,
      ([, routine]) => run(`GRANT EXECUTE ON FUNCTION ${routine}${typesOf(routine)} TO ${role};`),
    ],
    [/^42501$/, /for schema pg_catalog/, run(`GRANT USAGE ON SCHEMA pg_catalog TO ${role};`)],
    closedDatabase,
  ]);
}

const closedDatabase: Fix = [
  /^55000$/,
  /is not currently accepting connections/,
  "Run as a superuser on the leader, in another database: ALTER DATABASE postgres ALLOW_CONNECTIONS true;",
];

/** Returns the fix for a connection from `node` to `peer` that failed before Postgres could answer. */
export function fixForConnection(error: unknown, node: string, peer: Peer): string {
  const address = hostPort(peer.host, peer.port);
  return firstFix(error, node, [
    [
      /^ECONNREFUSED$/,
      anyWords,
      `Check that Postgres listens on ${address}, and that no firewall rejects ${node}.`,
    ],
    [/^E(HOST|NET)UNREACH$/, anyWords, `Check the route and the firewall from ${node} to ${address}.`],
    [
      /^(ENOTFOUND|EAI_\w+)$/,
      anyWords,
      `${node} can't resolve ${peer.host}: check its resolver, and the name.`,
    ],
    [
      /^(ETIMEDOUT|)$/,
      /timeout|timed out|ETIMEDOUT/,
      `Check whether Postgres at ${address} is overloaded or stopped, or a firewall drops the packets from ${node}.`,
    ],
  ]);
}

/** Returns the fix for the sidecar's own login, as postgres, to the Postgres of `node`. */
export function fixForOwnLogin(error: unknown, node: string): string {
  const run = (sql: string): string => `Run as another superuser on the leader: ${sql}`;
  return firstFix(error, node, [
    ...ofServer(node),
    [/^28000$/, /is not permitted to log in/, run("ALTER ROLE postgres LOGIN;")],
    [/^42501$/, /permission denied to set parameter/, run("ALTER ROLE postgres SUPERUSER;")],
    closedDatabase,
  ]);
}
