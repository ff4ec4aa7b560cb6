/**
 * Before the shards stop, no distributed transaction may be left in doubt: its decider would be gone, and pg_upgrade
 * carries no prepared transaction. Each leader closes its gates (extension/src/sharding/catalog/gate.c), and gateways
 * hold their clients. The gates open when these sessions end.
 */

import { sleep } from "@quorate/common";
import { type LocalServer, ownSession } from "@quorate/common/postgres/local-sql.ts";
import pg from "pg";
import { refuse } from "../cluster/record-store.ts";
import { shardedIn } from "./catalog.ts";

const pollMs = 20;
/** A frozen gateway keeps its decision for 10 s, and then the resolver needs a few more. */
const resolveMs = 20_000;

export class Drain {
  readonly #sessions: pg.Client[] = [];

  /** Running transactions get `drainMs` to finish, and are then terminated. */
  async run(server: LocalServer, drainMs: number, signal: AbortSignal): Promise<void> {
    for (const database of await shardedIn(server)) {
      const session = new pg.Client({
        host: server.socketDirectory,
        port: server.port,
        database,
        user: "postgres",
        application_name: "quorate upgrade",
        connectionTimeoutMillis: 10_000,
        query_timeout: resolveMs,
        options: ownSession,
      });
      session.on("error", () => undefined); // the stop ends it
      this.#sessions.push(session);
      await session.connect();
    }
    await this.#onAll("select quorate.close_gate(clock_timestamp())");
    await this.#untilNone("select pid from quorate.entered()", drainMs, signal);
    await this.#onAll("select quorate.close_gate('-infinity')");
    // One that is ended may just have prepared, so both are looked for together.
    const leftSql = `select pid::text as what from quorate.entered() where pg_terminate_backend(pid) is not null
      union all select gid from pg_prepared_xacts where gid like 'quorate:%' and database = current_database()`;
    const [left] = await this.#untilNone(leftSql, resolveMs, signal);
    if (left !== undefined) {
      throw refuse(`the transaction ${left["what"]} stays open or in doubt: see "quorate status"`);
    }
  }

  end(): void {
    for (const session of this.#sessions.splice(0)) {
      session.end().catch(() => undefined);
    }
  }

  async #onAll(sql: string): Promise<Record<string, unknown>[]> {
    return (await Promise.all(this.#sessions.map((session) => session.query(sql)))).flatMap(
      ({ rows }) => rows,
    );
  }

  /** Polls until the query returns no rows or the time is over, and returns the last rows. */
  async #untilNone(sql: string, maxMs: number, signal: AbortSignal): Promise<Record<string, unknown>[]> {
    for (const sinceMs = performance.now(); ; await sleep(pollMs, signal)) {
      const rows = await this.#onAll(sql);
      if (rows.length === 0 || performance.now() - sinceMs > maxMs) {
        return rows;
      }
    }
  }
}
