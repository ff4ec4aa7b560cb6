/** Runs workflows in this process, with their records on a raw server. No sidecar is needed. */
import { setMaxListeners } from "node:events";
import { Socket } from "node:net";
import { createLogger, poll } from "@quorate/common";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import type { Test } from "tap";
import type { Surroundings } from "../../src/mover.ts";
import { moverOf } from "../../src/movers.ts";
import { connect, type Server } from "../../src/server.ts";
import { runWorkflows, type WorkflowsOptions } from "../../src/workflows.ts";

setMaxListeners(0);

/** A leader of one node. */
export async function startLeader(t: Test, settings: readonly string[] = []): Promise<RawServer> {
  const cluster = await makeCluster({
    nodes: 1,
    settings: [
      "fsync = off",
      "wal_level = logical",
      "max_wal_senders = 20",
      "max_replication_slots = 20",
      ...settings,
    ],
  });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  return server;
}

export const ownServer = ({ socketDirectory }: RawServer, database: string, name = database): Server => ({
  name,
  isOurs: true,
  address: async () => ({
    host: socketDirectory,
    port: 5432,
    user: "postgres",
    database,
    options: "-c quorate.control=on",
  }),
});

export type WorkbenchOptions = Pick<WorkflowsOptions, "moverOf" | "limits" | "beforeStep"> &
  Partial<Pick<WorkflowsOptions, "logger">>;

/** A row of the view quorate.workflows. */
type Seen = pg.QueryResultRow;

export class Workbench {
  /** On the database "postgres". */
  readonly client: pg.Client;
  readonly #options: Omit<WorkflowsOptions, "signal">;
  #life = new AbortController();

  private constructor(client: pg.Client, options: Omit<WorkflowsOptions, "signal">) {
    this.client = client;
    this.#options = options;
  }

  /** QUORATE_DEBUG=1 shows the runner's log. */
  static async open(t: Test, leader: RawServer, options: WorkbenchOptions): Promise<Workbench> {
    const over = new AbortController();
    const records = ownServer(leader, "postgres");
    const client = await connect(records, over.signal);
    await client.query("create extension if not exists quorate_workflows");
    const logger = createLogger({
      name: "materializer",
      level: process.env["QUORATE_DEBUG"] ? "debug" : "silent",
    });
    const bench = new Workbench(client, { logger, ...options, records });
    t.teardown(() => {
      bench.kill();
      over.abort();
    });
    return bench;
  }

  /** As the death of its process: all its sessions end at once. */
  kill(): void {
    this.#life.abort(new Error("killed"));
  }

  /** Sessions on it end with the present runner, also those that outlast their turn. */
  mortal(server: Server): Server {
    const { signal } = this.#life;
    return {
      ...server,
      address: async () => ({ ...(await server.address()), stream: () => new Socket({ signal }) }),
    };
  }

  /** Kills the runner, and starts another one. */
  restart(): void {
    this.kill();
    this.#life = new AbortController();
    runWorkflows({ ...this.#options, signal: this.#life.signal }).catch(() => undefined);
  }

  async start(name: string, kind: string, wish: object): Promise<void> {
    await this.client.query("select quorate.start_workflow($1, $2, $2, $3)", [
      name,
      kind,
      JSON.stringify(wish),
    ]);
    this.restart();
  }

  async show(name: string): Promise<Seen> {
    return (await this.client.query("select * from quorate.workflows where name = $1", [name])).rows[0];
  }

  async until(name: string, what: string, holds: (workflow: Seen) => boolean): Promise<Seen> {
    let seen: Seen = {};
    const probe = async (): Promise<Seen | false> => {
      seen = await this.show(name);
      return holds(seen) && seen;
    };
    return poll(probe, { what: `${name} ${what}`, timeoutMs: 120_000, seen: () => JSON.stringify(seen) });
  }

  /** Until it is copied and compared. */
  untilFollowing(name: string): Promise<Seen> {
    return this.until(name, "to follow", ({ compared }) => compared !== null);
  }

  /** Waits for the answer, and rejects with it unless the order was carried out. */
  async order(name: string, kind: OrderKind, options: object = {}): Promise<Seen> {
    await this.client.query("select quorate.order_workflow($1, $2, $3)", [
      name,
      kind,
      JSON.stringify(options),
    ]);
    const seen = await this.until(name, `to ${kind}`, ({ asked_to }) => asked_to === null);
    const sql = "select answer, answer_done from quorate.workflow_records where name = $1";
    const [{ answer, answer_done: isDone }] = (await this.client.query(sql, [name])).rows;
    return isDone === true ? seen : Promise.reject(new Error(answer));
  }
}

/** The real movers. "s1" is home. */
export const moversOn =
  (shard: Surroundings["shard"]): WorkbenchOptions["moverOf"] =>
  ({ id, kind, wish }, logger) =>
    moverOf(kind, wish, { id, own: (database) => shard("s1", database), shard, binDir: "", logger });
