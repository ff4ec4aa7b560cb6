/** Queries on a new connection, before any client gets it. */
import type { Facts } from "../facts/facts.ts";
import type { Connection } from "./connection.ts";
import { aboutDatabaseSql, functionNamesSql } from "./probe.ts";

export type Surroundings = {
  /** The extension is in this database … */
  readonly hasExtension: boolean;
  /** … and tells when settings have changed, all of which it can list. */
  readonly listsSettings: boolean;
  /** There are login event triggers. */
  readonly loginTriggers: boolean;
  /** The oids of its role and its database: names may be given to others. */
  readonly identity: string | undefined;
  /** The database is being imported: another server may serve it. */
  readonly isImport: boolean;
};

/** `done` isn't called if the connection is lost over it. */
export function lookAround(server: Connection, facts: Facts, done: (found: Surroundings) => void): void {
  if (facts.knowsFunctions) {
    lookAtDatabase(server, done);
    return;
  }
  server.internal(functionNamesSql, (result) => {
    if (server.phase === "closed") {
      return;
    }
    if (result.error === undefined) {
      facts.addSafeFunctions(result.rows.map((row) => row[0] ?? ""));
    }
    lookAtDatabase(server, done);
  });
}

function lookAtDatabase(server: Connection, done: (found: Surroundings) => void): void {
  server.internal(aboutDatabaseSql, (result) => {
    if (server.phase === "closed") {
      return;
    }
    const [extension, loginTriggers, identity, serves] = result.rows[0] ?? [];
    const hasExtension = extension === "t";
    const isOurs = server.endpoint.foreign === undefined;
    done({
      hasExtension,
      listsSettings: server.login.reportsSettings && hasExtension,
      loginTriggers: loginTriggers === "true",
      identity: isOurs ? (identity ?? undefined) : undefined,
      isImport: isOurs && serves != null,
    });
  });
}
