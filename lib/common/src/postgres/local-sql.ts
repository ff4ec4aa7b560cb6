/** SQL as superuser on a Postgres of this machine, by its socket: one connection for one statement. */
import pg from "pg";

export type LocalServer = { readonly socketDirectory: string; readonly port: number };

export type LocalSqlOptions = {
  readonly onNotice?: (notice: {
    readonly message: string | undefined;
    readonly code: string | undefined;
  }) => void;
  readonly database?: string;
  readonly values?: readonly string[];
  readonly statementTimeoutMs?: number;
  readonly applicationName?: string;
  /** More settings for the session, as "-c name=value". */
  readonly options?: string;
};

/**
 * Questions about a server's own archive and backups don't depend on who leads, so it need not prove that it still
 * does.
 */
export const readsWithoutProof = "-c quorate.read_proof=none";

/**
 * Settings for applications must not stop a backup, a restore or a repair. These options override them. With the first
 * one, an application's function runs as its owner (extension/src/workflows/owners_code.c).
 */
export const ownSession = [
  "quorate_own.session=on",
  "role=none",
  "session_preload_libraries=",
  "local_preload_libraries=",
  "default_transaction_read_only=off",
  "default_transaction_isolation=read\\ committed",
  "default_tablespace=",
  "idle_session_timeout=0",
  "transaction_timeout=0",
  "statement_timeout=0",
  "lock_timeout=0",
  "search_path=pg_catalog",
  "log_parameter_max_length=0",
]
  .map((each) => `-c ${each}`)
  .join(" ");

const connectTimeoutMs = 5_000;
const defaultStatementTimeoutMs = 60_000;

export async function localQuery(
  { socketDirectory, port }: LocalServer,
  sql: string,
  {
    database = "postgres",
    values = [],
    statementTimeoutMs = defaultStatementTimeoutMs,
    applicationName = "quorate backup",
    options = "",
    onNotice,
  }: LocalSqlOptions = {},
): Promise<Record<string, unknown>[]> {
  const client = new pg.Client({
    host: socketDirectory,
    port,
    user: "postgres",
    database,
    application_name: applicationName,
    connectionTimeoutMillis: connectTimeoutMs,
    options: `${readsWithoutProof} ${options}`,
    statement_timeout: statementTimeoutMs,
  });
  client.on("error", () => undefined);
  client.on("notice", (notice) => onNotice?.(notice));
  await client.connect();
  try {
    // Of several statements the last one answers.
    return [await client.query<Record<string, unknown>>(sql, [...values])].flat().at(-1)?.rows ?? [];
  } finally {
    await client.end().catch(() => undefined);
  }
}
