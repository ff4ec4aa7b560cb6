/** The connections of the checks, each with time limits, and what their errors mean. */

import { messageOf } from "@quorate/common";
import { ownSession, readsWithoutProof } from "@quorate/common/postgres/local-sql.ts";
import pg from "pg";
import type { Facts, Sql } from "./probe.ts";

const timeoutMs = 5_000;

export type Session = { readonly sql: Sql; readonly end: () => void };

/** Connects at the first statement. After a lost connection or a timeout, all further statements fail at once. */
export function openSession(config: pg.ClientConfig & { readonly replication?: string }): Session & {
  /** Is fulfilled when the server has closed the connection. */
  readonly closed: Promise<unknown>;
} {
  const client = new pg.Client({
    application_name: "quorate checks",
    connectionTimeoutMillis: timeoutMs,
    query_timeout: timeoutMs + 1_000,
    ...config,
  });
  client.on("error", () => undefined);
  let ready: Promise<unknown> | undefined;
  let broken: unknown;
  return {
    closed: new Promise((resolve) => client.once("end", () => resolve(undefined))),
    async sql<Row>(text: string, values: readonly unknown[] = []): Promise<Row[]> {
      if (broken !== undefined) {
        throw broken;
      }
      ready ??= client.connect();
      await ready;
      try {
        return (await client.query(text, [...values])).rows;
      } catch (error) {
        broken = error instanceof pg.DatabaseError ? undefined : error;
        throw error;
      }
    },
    end: () => void (ready !== undefined && client.end().catch(() => undefined)),
  };
}

export function superuserConfig({ config, paths }: Pick<Facts, "config" | "paths">): pg.ClientConfig {
  return {
    host: paths.run,
    port: config.ports.postgres,
    user: "postgres",
    database: "postgres",
    options: `${ownSession} ${readsWithoutProof} -c quorate.control=on -c statement_timeout=${timeoutMs}
      -c event_triggers=off -c jit=off -c log_statement=none -c log_min_error_statement=panic`,
  };
}

/**
 * Matches temporary errors: connections that break, servers that stop, start or are full, conflicts with replay, and
 * Quorate's own refusals.
 */
const passing = /^(08|40|53|57|55P03|Q)/;

/** Tells whether Postgres has refused, and would refuse again. */
export function isRefusal(error: unknown): error is pg.DatabaseError {
  return error instanceof pg.DatabaseError && !passing.test(error.code ?? "");
}

/**
 * The server can't start a session because something is broken on its machine. That is neither a refusal, nor a lack
 * of what clients use up: connections, locks and disk space.
 */
export function isBreakage(error: unknown): boolean {
  if (!(error instanceof pg.DatabaseError)) {
    return false;
  }
  const { code = "", message } = error;
  if (code === "53100" || /out of shared memory|could not (access file|load library)/.test(message)) {
    return false;
  }
  // Postgres gives these the SQLSTATEs of a missing privilege, a wrong name or a wrong parameter.
  const ofFiles = /^could not (open|attach|map|read|access directory) |is not a valid data directory/;
  return (
    /^(58|XX|53000|53200)/.test(code) ||
    ofFiles.test(message) ||
    /is shutting down/.test(message) ||
    /^The database subdirectory .* is missing/.test(error.detail ?? "")
  );
}

/** Returns the error's message together with its detail. */
export function reasonOf(error: unknown): string {
  const detail = error instanceof pg.DatabaseError ? error.detail : undefined;
  return detail === undefined ? messageOf(error) : `${error instanceof Error && error.message}: ${detail}`;
}

/** Returns all that Postgres has said, with the labels that psql uses. */
export function fullMessageOf(error: unknown): string {
  const { detail, hint } = error instanceof pg.DatabaseError ? error : { detail: undefined, hint: undefined };
  const parts = [
    messageOf(error).replace(/\.?$/, "."),
    detail && `DETAIL: ${detail}`,
    hint && `HINT: ${hint}`,
  ];
  return parts.filter(Boolean).join(" ");
}

/** The hint names the setting in every language. Other parts of shared memory run out with the same SQLSTATE. */
export const isLockTableFull = (error: unknown): boolean =>
  error instanceof pg.DatabaseError &&
  error.code === "53200" &&
  error.hint?.includes("max_locks_per_transaction") === true;

/** Returns why Postgres refuses the statement, or null if it doesn't. */
export async function refusalOf(sql: Sql, text: string, values?: readonly unknown[]): Promise<string | null> {
  try {
    await sql(text, values);
    return null;
  } catch (error) {
    if (isRefusal(error)) {
      return reasonOf(error);
    }
    throw error;
  }
}
