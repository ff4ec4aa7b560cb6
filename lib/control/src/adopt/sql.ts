/** One superuser's session on a server that is being adopted, or on a private one. It connects at its first query. */
import pg from "pg";

const connectTimeoutMs = 10_000;
const defaultTimeoutMs = 60_000;

export class Sql {
  readonly #config: () => pg.ClientConfig;
  #client: Promise<pg.Client> | undefined;

  constructor(config: () => pg.ClientConfig) {
    this.#config = config;
  }

  /** Another session, with these changes. */
  with(changes: pg.ClientConfig & { readonly replication?: string }): Sql {
    return new Sql(() => ({ ...this.#config(), ...changes }));
  }

  async #connect(): Promise<pg.Client> {
    const client = new pg.Client({
      ...this.#config(),
      connectionTimeoutMillis: connectTimeoutMs,
      keepAlive: true,
      keepAliveInitialDelayMillis: connectTimeoutMs,
    });
    await client.on("error", () => undefined).connect();
    return client;
  }

  /** A session that has broken stays broken until `end()`, because a new one might reach another server. */
  async query<Row>(text: string, values: unknown[] = [], timeoutMs = defaultTimeoutMs): Promise<Row[]> {
    this.#client ??= this.#connect();
    const query = { text, values, query_timeout: timeoutMs };
    // Of several statements, the last one answers.
    return [await (await this.#client).query(query)].flat().at(-1)?.rows ?? [];
  }

  async row<Row>(text: string, values: unknown[] = [], timeoutMs = defaultTimeoutMs): Promise<Row> {
    const [row] = await this.query<Row>(text, values, timeoutMs);
    if (row === undefined) {
      throw new Error(`this query has returned no row: ${text}`);
    }
    return row;
  }

  /** Returns the first column. */
  async list(text: string, values: unknown[] = []): Promise<string[]> {
    return (await this.query<object>(text, values)).map((row) => String(Object.values(row)[0]));
  }

  end(): void {
    this.#client?.then((client) => client.end()).catch(() => undefined);
    this.#client = undefined;
  }

  [Symbol.dispose](): void {
    this.end();
  }
}

/** Names of databases and roles have no encoding of their own, so they are read as bytes. */
export const bytesOf = (name: string): string => `convert_to(${name}, getdatabaseencoding())`;
