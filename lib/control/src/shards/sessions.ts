/** The superuser's sessions on the leaders of shards, and one transaction over several of them. */
import { randomBytes } from "node:crypto";
import { shardedDatabases } from "@quorate/backup/common-point.ts";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { nameOf, stampSuffix } from "@quorate/sharding/resolve.ts";
import pg from "pg";
import { betweenSteps } from "../interrupt.ts";

/** All servers write and read values alike, and no user's trigger runs. */
export const plainSession = [
  ownSession,
  ...[
    "DateStyle=ISO",
    "IntervalStyle=postgres",
    "extra_float_digits=3",
    "lc_monetary=C",
    "xmloption=content",
    "array_nulls=on",
    "client_encoding=UTF8",
    "standard_conforming_strings=on",
    "event_triggers=off",
  ].map((each) => `-c ${each}`),
].join(" ");

/**
 * We give up before a client would find that it is in a deadlock with us. Autovacuum gives way only after
 * deadlock_timeout. A command that hangs loses its locks.
 */
const locking = "-c lock_timeout=500ms -c deadlock_timeout=50ms -c idle_in_transaction_session_timeout=10min";

export class Sessions implements AsyncDisposable {
  readonly #clients: pg.Client[] = [];

  async open({ socketDirectory: host, port }: LocalServer, database: string, more = ""): Promise<pg.Client> {
    const client = new pg.Client({
      host,
      port,
      database,
      user: "postgres",
      application_name: "quorate shard",
      connectionTimeoutMillis: 10_000,
      options: `${plainSession} ${locking} ${more}`,
    });
    client.on("error", () => undefined);
    await client.connect();
    this.#clients.push(client);
    return client;
  }

  /** What hasn't been committed is rolled back. */
  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.allSettled(this.#clients.map((client) => client.end()));
  }
}

export const databasesOf = (server: LocalServer): Promise<string[]> =>
  shardedDatabases((sql, database = "postgres") =>
    localQuery(server, sql, { database, options: ownSession }),
  );

export async function column(client: pg.Client, text: string, values: unknown[] = []): Promise<string[]> {
  return (await client.query({ text, values, rowMode: "array" })).rows.map(([value]) => String(value));
}

export async function identifierOf(client: pg.Client): Promise<string> {
  return (await column(client, "select system_identifier from pg_control_system()")).join();
}

/** Of their open transactions. Home decides. Whatever stays prepared is finished by the resolvers, as for a gateway. */
export async function commitTogether(home: pg.Client, others: readonly pg.Client[]): Promise<void> {
  const doubt = {
    id: randomBytes(16).toString("hex"),
    begunMs: Date.now(),
    decider: await identifierOf(home),
  };
  const branches = await Promise.all(
    others.map(async (client) => {
      const name = nameOf({ ...doubt, participant: await identifierOf(client) });
      await client.query(`prepare transaction '${name}'`);
      return { client, name };
    }),
  );
  betweenSteps();
  await home.query("select quorate.decide($1, $2, null)", [doubt.id, doubt.begunMs]);
  await home.query("commit");
  betweenSteps();
  const by = stampSuffix("by", BigInt((await column(home, "select quorate.read_clock()")).join()));
  await Promise.allSettled(
    branches.map(({ client, name }) => client.query(`commit prepared '${name}${by}'`)),
  );
}
