/** The running primary that is being adopted: how it is found, and how libpq logs in to it. */
import path from "node:path";
import { hostPort, messageOf } from "@quorate/common";
import { ownSession } from "@quorate/common/postgres/local-sql.ts";
import { connectBySslMode } from "@quorate/common/postgres/source-login.ts";
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import { majors } from "@quorate/config/majors.ts";
import { cliErrors } from "../error-codes.ts";
import { writeForPostgres } from "./private-server.ts";
import { Sql } from "./sql.ts";

export type Login = Pick<ImportSpec, "source" | "secret">;

export type OldServer = {
  readonly address: string;
  /** In the database "postgres". */
  readonly sql: Sql;
};

export type Primary = Disposable &
  OldServer & {
    readonly major: number;
    /** The URL's other hosts. */
    readonly others: readonly Login[];
  };

/** All sessions and standbys of an adoption have an application_name that begins with this. */
export const namePrefix = "quorate_adoption";

export const blocked = (message: string): Error => cliErrors.error("adoption_blocked", message);

export function checkMajor(major: number, where: string): void {
  if (!majors.includes(major)) {
    throw blocked(
      `${where} has PostgreSQL ${major}, and only ${majors.join(" and ")} can be adopted. Upgrade it first, or use "quorate import"`,
    );
  }
}

type Identity = { readonly version: number; readonly isStandby: boolean; readonly isSuperuser: boolean };

/** The database's owner chooses the search path. So the types are keywords, which always mean those of pg_catalog. */
const identitySql = `select pg_catalog.current_setting('server_version_num')::int as version,
  pg_catalog.pg_is_in_recovery() as "isStandby", pg_catalog.current_setting('is_superuser')::boolean as "isSuperuser"`;

/** The result logs in as the URL says, without settings that need a superuser or a recent version. */
async function identify(login: Login, name: string): Promise<Identity & { readonly plain: Sql }> {
  return connectBySslMode(login, async (config) => {
    using plain = new Sql(() => ({ ...config, database: "postgres", application_name: name }));
    return { ...(await plain.row<Identity>(identitySql)), plain };
  });
}

function asSuperuser(plain: Sql, { source: { options = "" } }: Login): Sql {
  const own = "-c event_triggers=off -c lc_messages=C -c standard_conforming_strings=on";
  return plain.with({ options: `${options} ${ownSession} ${own}` });
}

/** Of several hosts, the first one that answers and is no standby counts. */
export async function findPrimary(logins: readonly Login[], name: string): Promise<Primary> {
  const problems: string[] = [];
  for (const login of logins) {
    const { host, port, user } = login.source;
    const address = hostPort(host, port);
    const found = await identify(login, name).catch((error: unknown) => {
      problems.push(`${address}: ${messageOf(error)}`);
    });
    if (found?.isStandby === true) {
      problems.push(`${address} is a standby`);
    } else if (found !== undefined) {
      const major = Math.floor(found.version / 10_000);
      checkMajor(major, address);
      if (!found.isSuperuser) {
        throw blocked(
          `the role ${user} is no superuser on ${address}. Log in as one, or use "quorate import", which needs none`,
        );
      }
      const sql = asSuperuser(found.plain, login);
      const others = logins.filter((each) => each !== login);
      return { address, major, sql, others, [Symbol.dispose]: () => sql.end() };
    }
  }
  throw blocked(`the URL leads to no primary with a database "postgres": ${problems.join("; ")}`);
}

export type Position = { readonly system: string; readonly timeline: string; readonly lsn: string };

export function positionOf({ sql }: Primary): Promise<Position> {
  return sql.row(`select system_identifier::text as system, left(pg_walfile_name(lsn), 8) as timeline, lsn::text
    from pg_control_system(), pg_current_wal_flush_lsn() lsn`);
}

/** The URL's other hosts that answer as standbys of this primary. Their sessions aren't open yet. */
export async function findStandbys(primary: Primary): Promise<OldServer[]> {
  const { system } = await positionOf(primary);
  const find = async (login: Login): Promise<OldServer[]> => {
    const { plain, isStandby } = await identify(login, namePrefix);
    using sql = asSuperuser(plain, login);
    const [its] = await sql.list("select system_identifier::text from pg_control_system()");
    return isStandby && its === system
      ? [{ address: hostPort(login.source.host, login.source.port), sql }]
      : [];
  };
  return (await Promise.all(primary.others.map((login) => find(login).catch(() => [])))).flat();
}

/** Writes the secrets into `directory`. The result leads to whichever of the hosts is the primary at that time. */
export async function writeConninfo(logins: readonly Login[], directory: string): Promise<string> {
  const [{ source, secret }] = logins as [Login];
  const file = async (name: string, text: string | undefined): Promise<string | undefined> =>
    text && writeForPostgres(path.join(directory, name), text).then(() => path.join(directory, name));
  const line = secret.password && `*:*:*:*:${secret.password.replace(/[\\:]/g, "\\$&")}\n`;
  const fields = {
    host: logins.map((each) => each.source.host).join(),
    port: logins.map((each) => each.source.port).join(),
    user: source.user,
    options: source.options,
    passfile: await file("source.pgpass", line),
    sslmode: source.sslmode,
    sslrootcert:
      (await file("source-ca.pem", source.rootCert)) ?? (source.sslmode === "verify-full" ? "system" : ""),
    sslcert: await file("source-cert.pem", source.cert),
    sslkey: await file("source-key.pem", secret.key),
    channel_binding: source.needsChannelBinding === true ? "require" : "",
    target_session_attrs: "primary",
    connect_timeout: "10",
  };
  return Object.entries(fields)
    .flatMap(([name, value]) => (value ? [`${name}='${value.replace(/['\\]/g, "\\$&")}'`] : []))
    .join(" ");
}
