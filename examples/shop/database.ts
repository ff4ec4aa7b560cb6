/** Runs transactions with node-postgres, and repeats them after a failover or the loss of a gateway. */
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";

const retryForMs = 60_000;

/** Rolled back, not started, or cut off with an unknown outcome. docs/connect.md explains each code. */
const retryableStates = /^(40001|40P01|57P0[123]|QR003|08...)$/;
const networkCodes = /^E(CONNREFUSED|CONNRESET|PIPE|TIMEDOUT|HOSTUNREACH|NETUNREACH)$/;

/** node-postgres gives no code to a connection that was closed or has timed out. */
function isConnectionLost(error: Error & { code?: string }): boolean {
  return (
    networkCodes.test(error.code ?? "") ||
    /^(Connection terminated|Query read timeout|timeout e)|is not queryable$/.test(error.message)
  );
}

/** The output of `quorate url` can list several gateways, but node-postgres takes only one. */
function oneUrlPerHost(url: string): string[] {
  const [, login, hosts, rest] = /^(postgres(?:ql)?:\/\/[^@]*@)([^/]+)(\/.*)$/.exec(url) ?? [];
  if (hosts === undefined) {
    throw new Error("expected a connection string like postgresql://USER:PASSWORD@HOST:PORT/DATABASE");
  }
  return hosts.split(",").map((host) => `${login}${host}${rest}`);
}

export class Database {
  readonly #pools: pg.Pool[];
  #current = 0;

  constructor(url: string) {
    this.#pools = oneUrlPerHost(url).map((connectionString) => {
      // Without query_timeout, a query to a dead machine would hang. A gateway holds a request for up to 30 s while
      // there is no leader, so wait longer than that.
      const pool = new pg.Pool({ connectionString, connectionTimeoutMillis: 5_000, query_timeout: 35_000 });
      // Without these listeners, a connection that breaks between two queries would end the process.
      pool.on("error", () => undefined);
      pool.on("connect", (client) => client.on("error", () => undefined));
      return pool;
    });
  }

  /** `work` must be safe to repeat, because an attempt whose COMMIT got no answer may have committed. */
  async transaction<T>(work: (client: pg.PoolClient) => Promise<T>): Promise<T> {
    const deadline = Date.now() + retryForMs;
    for (let pauseMs = 20; ; pauseMs = Math.min(2 * pauseMs, 1_000)) {
      const gateway = this.#current;
      try {
        return await attempt(this.#pools[gateway] as pg.Pool, work);
      } catch (error) {
        const state = error instanceof pg.DatabaseError ? error.code : undefined;
        const isLost = state === undefined && error instanceof Error && isConnectionLost(error);
        if (!(isLost || retryableStates.test(state ?? "")) || Date.now() > deadline) {
          throw error;
        }
        if (isLost || state?.startsWith("57")) {
          this.#current = (gateway + 1) % this.#pools.length;
        }
        console.log(`Retrying after ${state ?? "a lost connection"}: ${(error as Error).message}`);
        await sleep(pauseMs * (0.5 + Math.random()));
      }
    }
  }

  async close(): Promise<void> {
    await Promise.all(this.#pools.map((pool) => pool.end()));
  }
}

async function attempt<T>(pool: pg.Pool, work: (client: pg.PoolClient) => Promise<T>): Promise<T> {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    const result = await work(client);
    await client.query("COMMIT");
    client.release();
    return result;
  } catch (error) {
    // Closing the connection rolls the transaction back, and doesn't wait for a machine that is gone.
    client.release(true);
    throw error;
  }
}
