/** A database that streams read or write, and sessions on it. */
import type { NodeDisk } from "@quorate/proto/tables/workflow-records.ts";
import pg from "pg";

export type Server = {
  /** For people: "s2", "db.example.com:5432/shop". */
  readonly name: string;
  /** A Quorate leader, on which we are the superuser. */
  readonly isOurs: boolean;
  /** The old cluster of an upgrade. Like a foreign server, it may be given up. */
  readonly isFormer?: true;
  /** Asked for each connection, because leaders change. */
  readonly address: () => Promise<pg.ClientConfig>;
  /** Each session runs it after `sessionSettings`. */
  readonly sessionSql?: string;
  /** Limits the processor time of each session (pace.ts). */
  readonly paceSql?: string;
  /** For a server that remembers its address: a connection to it has failed. */
  readonly unreached?: () => void;
  /** Tells its followers to copy the slot, and says whether one has yet to. */
  readonly followerLacks?: (slot: string) => Promise<boolean>;
  /** Of its nodes, if it is one of our clusters. */
  readonly disks?: () => Promise<readonly NodeDisk[]>;
};

/** These decide the text of a value. */
export const textSettings = {
  datestyle: "ISO, YMD",
  intervalstyle: "postgres",
  timezone: "UTC",
  extra_float_digits: "3",
  bytea_output: "hex",
  lc_monetary: "C",
} as const;

/** Every server must write and read values alike, whatever its roles and databases have set. See also own-settings.ts. */
export const sessionSettings = Object.entries({
  ...Object.fromEntries(Object.entries(textSettings).map(([name, value]) => [name, `'${value}'`])),
  search_path: "pg_catalog, pg_temp",
  xmloption: "content",
  array_nulls: "on",
  client_encoding: "'UTF8'",
  standard_conforming_strings: "on",
  quote_all_identifiers: "off",
  default_transaction_isolation: "'read committed'",
  default_transaction_read_only: "off",
  statement_timeout: "0",
  lock_timeout: "0",
  idle_in_transaction_session_timeout: "0",
  idle_session_timeout: "0",
  client_connection_check_interval: "'1s'",
  // If our machine dies, its transactions would keep their locks there for two hours.
  tcp_keepalives_idle: "10",
  tcp_keepalives_interval: "2",
  tcp_keepalives_count: "5",
  synchronous_commit: "on",
  row_security: "off",
  jit: "off",
})
  .map(([name, value]) => `set ${name} = ${value};`)
  .concat("select set_config(name, '0', false) from pg_settings where name = 'transaction_timeout';")
  .join(" ");

/** Not for the others: a stock server would also end a copy that is read slowly. */
const writerSettings = `${sessionSettings} set tcp_user_timeout = '15s';`;

type SessionKind = "sql" | "writer" | "replication";

export async function clientConfig(server: Server): Promise<pg.ClientConfig> {
  return {
    application_name: "quorate materializer",
    connectionTimeoutMillis: 10_000,
    keepAlive: true,
    keepAliveInitialDelayMillis: 10_000,
    ...(await server.address()),
  };
}

/** Says goodbye, so that the server logs no broken connection, but waits for no answer. */
function hangUp({ connection: { stream } }: pg.Client): void {
  if (stream.writable && stream.writableLength === 0) {
    stream.write("X\0\0\0\x04");
  }
  stream.destroy();
}

/** The session ends with the signal. What it was doing then fails, and its transaction is rolled back. */
export async function connect(
  server: Server,
  signal: AbortSignal,
  kind: SessionKind = "sql",
): Promise<pg.Client> {
  const config = await clientConfig(server);
  try {
    return await connectAt(server, config, signal, kind);
  } catch (error) {
    if (server.unreached === undefined || signal.aborted) {
      throw error;
    }
    // Another node may lead by now.
    server.unreached();
    return connectAt(server, await clientConfig(server), signal, kind);
  }
}

async function connectAt(
  server: Server,
  config: pg.ClientConfig,
  signal: AbortSignal,
  kind: SessionKind,
): Promise<pg.Client> {
  signal.throwIfAborted();
  const client = new pg.Client({ ...config, ...(kind === "replication" && { replication: "database" }) });
  const end = (): void => hangUp(client);
  client.on("error", () => undefined);
  client.connection.once("end", () => signal.removeEventListener("abort", end));
  signal.addEventListener("abort", end, { once: true });
  try {
    await client.connect();
    const settings = kind === "writer" ? writerSettings : sessionSettings;
    await client.query(settings + (server.paceSql ?? "") + (server.sessionSql ?? ""));
    return client;
  } catch (error) {
    end();
    // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
    throw new Error(`can't connect to ${server.name}`, { cause: error });
  }
}

export type Session = { readonly query: (text: string, values?: unknown[]) => Promise<pg.QueryResult> };

/** For several users at a time. Their statements run one after the other. */
export function shared(client: pg.Client): Session {
  let last: Promise<unknown> = Promise.resolve();
  return {
    query(text, values) {
      const result = last.then(() => client.query(text, values));
      last = result.catch(() => undefined);
      return result;
    },
  };
}

/** `work` gets a signal that ends its sessions when it is done. */
export async function scoped<T>(signal: AbortSignal, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const scope = new AbortController();
  try {
    return await work(AbortSignal.any([signal, scope.signal]));
  } finally {
    scope.abort(new Error("this work has ended"));
  }
}

export async function withSession<T>(
  server: Server,
  signal: AbortSignal,
  work: (client: pg.Client) => Promise<T>,
): Promise<T> {
  const client = await connect(server, signal);
  try {
    return await work(client);
  } finally {
    void client.end().catch(() => undefined);
  }
}

export async function majorOf(session: Session): Promise<number> {
  return (await session.query("select current_setting('server_version_num')::int / 10000 as n")).rows[0].n;
}

/**
 * The end of a CREATE PUBLICATION. Without it PostgreSQL 18 refuses the application's updates, if a generated column is
 * in the replica identity. Older versions never publish such a column.
 */
export async function publicationOptions(session: Session): Promise<string> {
  return (await majorOf(session)) < 18 ? "" : "with (publish_generated_columns = stored)";
}
