/** Queries on a new connection, before any client gets it. */

import { wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "./connection.ts";
import type { Pool } from "./pool.ts";
import { aboutDatabaseSql, earlierShardSql, functionNamesSql } from "./probe.ts";

export type DatabaseTraits = {
  /** The extension is in this database … */
  readonly hasExtension: boolean;
  /** … and tells when settings have changed, all of which it can list. */
  readonly listsSettings: boolean;
  /** There are login event triggers. */
  readonly loginTriggers: boolean;
  /** The oids of its role and its database: names may be given to others. */
  readonly identity: string | undefined;
  /** See `defaultsSql`. */
  readonly defaults?: string | undefined;
  /** The server takes startup parameters after the login. */
  readonly takesStartup?: boolean;
  /** The database is being imported: another server may serve it. */
  readonly isImport: boolean;
  /** It has been switched, so this one does. */
  readonly servesImport?: boolean;
  /** In a major upgrade: the imported database that this one goes with. */
  readonly guide?: string | undefined;
};

/** Undefined: the connection was lost over it. */
type Done = (found: DatabaseTraits | undefined) => void;

export function lookAround(server: Connection, pool: Pool, done: Done): void {
  const { facts, isTenant, imports } = pool.host;
  const sql = [
    aboutDatabaseSql(server.endpoint.foreign === undefined),
    ...(imports.lacksGuide(pool.account.database) ? [imports.guideSql] : []),
    ...(pool.host.servesShards && server.endpoint.foreign === undefined ? [earlierShardSql] : []),
  ].join("; ");
  if (isTenant) {
    // All tenants share the facts, so none adds to them. Following an import could make the gateway connect anywhere.
    const refuse = (): void => {
      pool.end(
        wireError("FATAL", "0A000", "this database is being imported: until the switch, use the old server"),
      );
      server.dismiss();
    };
    lookAtDatabase(
      server,
      pool,
      (found) =>
        found?.isImport && found.servesImport !== true
          ? refuse()
          : done(found && { ...found, isImport: false, guide: undefined }),
      sql,
    );
    return;
  }
  if (facts.knowsFunctions) {
    lookAtDatabase(server, pool, done, sql);
    return;
  }
  server.internal(functionNamesSql, (result) => {
    if (server.phase === "closed") {
      done(undefined);
      return;
    }
    if (result.error === undefined) {
      facts.addSafeFunctions(result.rows.map((row) => row[0] ?? ""));
    }
    lookAtDatabase(server, pool, done, sql);
  });
}

const earlierShard = wireError(
  "ERROR",
  "57P03",
  "this shard runs another release of Quorate than the gateway",
);

/** A role's own limits may be too short for it. */
const patientSql = "SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0; ";

function lookAtDatabase(server: Connection, pool: Pool, done: Done, sql: string): void {
  server.internal(sql, (result) => {
    if (server.phase === "closed") {
      done(undefined);
      return;
    }
    const refusal = result.rows.at(-1)?.[1] === "earlier" ? earlierShard : result.error;
    if (refusal?.code === "57P03") {
      pool.serverRefuses(server, refusal);
      return;
    }
    const isOurs = server.endpoint.foreign === undefined;
    // Without an answer this may be the copy of an import. A catalog that is closed to the role (class 42) stays so.
    if (isOurs && result.error !== undefined && !result.error.code.startsWith("42")) {
      if (sql.startsWith(patientSql)) {
        server.close(`its first query has failed: ${result.error.message}`);
      } else {
        lookAtDatabase(server, pool, done, patientSql + sql);
      }
      return;
    }
    const [extension, loginTriggers, identity, serves, startup, defaults] = result.rows[0] ?? [];
    const hasExtension = extension === "t";
    done({
      hasExtension,
      listsSettings: server.login.reportsSettings && hasExtension,
      loginTriggers: loginTriggers === "true",
      identity: isOurs ? (identity ?? undefined) : undefined,
      defaults: isOurs ? (defaults ?? undefined) : undefined,
      takesStartup: startup === "on" && server.login.reportsSettings,
      isImport: isOurs && serves != null,
      servesImport: serves === "new",
      guide: result.rows[1]?.[0] ?? undefined,
    });
  });
}
