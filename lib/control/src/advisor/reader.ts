/** A session that can't harm a busy database: it only reads, holds no lock between statements, and gives up soon. */

import { hostPort, messageOf } from "@quorate/common";
import { connectBySslMode } from "@quorate/common/postgres/source-login.ts";
import pg from "pg";
import { cliErrors } from "../error-codes.ts";
import { parseSources } from "../import/url.ts";

const connectTimeoutMs = 10_000;
/** For a server that doesn't answer at all. Its own timeouts are shorter. */
const silenceMs = 90_000;

/** In each transaction, because a pooler keeps no settings. With row security, a query fails rather than miss rows. */
const settingsSql = (timeoutMs: number): string =>
  Object.entries({
    statement_timeout: timeoutMs,
    lock_timeout: 500,
    search_path: "pg_catalog, pg_temp",
    row_security: "off",
    jit: "off",
    max_parallel_workers_per_gather: 0,
    standard_conforming_strings: "on",
    quote_all_identifiers: "off",
    "quorate_sharding.one_shard": "on",
  })
    .map(([name, value]) => `set local ${name} = ${value};`)
    .join(" ");

export class Reader implements AsyncDisposable {
  readonly #client: pg.Client;
  readonly database: string;

  private constructor(client: pg.Client, database: string) {
    this.#client = client;
    this.database = database;
  }

  static async open(config: pg.ClientConfig): Promise<Reader> {
    const client = new pg.Client({
      application_name: "quorate shard plan",
      connectionTimeoutMillis: connectTimeoutMs,
      query_timeout: silenceMs,
      keepAlive: true,
      ...config,
    });
    client.on("error", () => undefined);
    await client.connect().catch((error: unknown) => {
      client.connection.stream.destroy();
      throw error;
    });
    return new Reader(client, config.database ?? "");
  }

  /** Of several hosts, the first one that answers. A standby will do, but has counted no writes. */
  static async at(url: string, passwordFile: string | undefined): Promise<Reader> {
    const problems: string[] = [];
    for (const login of parseSources(url, passwordFile, process.env, { takesSocket: true })) {
      const { host, port, database } = login.source;
      try {
        return await connectBySslMode(login, Reader.open);
      } catch (error) {
        problems.push(`can't connect to ${hostPort(host, port)}/${database}: ${messageOf(error)}`);
      }
    }
    throw cliErrors.error("refused", problems.join("\n  "));
  }

  /** One query, in a transaction of its own. */
  async ask<Row>(sql: string, timeoutMs = 60_000): Promise<Row[]> {
    try {
      const results = await this.#client.query(`begin read only; ${settingsSql(timeoutMs)} ${sql}; rollback`);
      return [results].flat().at(-2)?.rows ?? [];
    } catch (error) {
      await (error instanceof pg.DatabaseError && this.#client.query("rollback"));
      throw error;
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const { stream } = this.#client.connection;
    const limit = setTimeout(() => stream.destroy(), 1_000);
    await this.#client.end().catch(() => undefined);
    clearTimeout(limit);
  }
}
