/** The register of a fleet: each cluster's seats, and how far its making or dropping has come. It lies beside the map. */
import { ownSession } from "@quorate/backup/local-sql.ts";
import type { Tenant } from "@quorate/config/fleet-map.ts";
import { fleetTablesSql, putTenantsSql, removeTenantSql } from "@quorate/config/fleet-tables.ts";
import { keeperCluster, nodesAt, type Seat } from "@quorate/config/host-config.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import pg from "pg";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { leaderNode } from "../sightings.ts";
import { withSocketOf } from "../superuser.ts";
import { clusterIn, type Fleet, type Seated } from "./fleet-file.ts";
import type { Taken } from "./placement.ts";

/** A spare serves whoever asks for the same recipe. */
export type Recipe = {
  readonly nodes: number;
  readonly idleSeconds: number;
  readonly settings: Settings;
  /** The cluster that it is a copy of, and the moment as the operator wrote it. */
  readonly from?: string;
  readonly at?: string;
};

export type Entry = Seated & {
  /** Null: a spare. */
  readonly name: string | null;
  /** Clients reach it only while it is ready. */
  readonly stage: "making" | "ready" | "dropping";
  readonly recipe: Recipe;
  readonly limits: NonNullable<Tenant["limits"]>;
};

const tableSql = `CREATE TABLE IF NOT EXISTS fleet.register (
  cluster text PRIMARY KEY, name text UNIQUE, stage text NOT NULL,
  seats jsonb NOT NULL, recipe jsonb NOT NULL, limits jsonb NOT NULL)`;

export class Register {
  readonly fleet: Fleet;
  readonly #client: pg.Client;

  constructor(fleet: Fleet, client: pg.Client) {
    this.fleet = fleet;
    this.#client = client;
  }

  async createTables(): Promise<void> {
    await this.#client.query(`${fleetTablesSql()} ${tableSql}`);
  }

  /** Waits for other commands about this name. The lock ends with this command, however that ends. */
  async lock(name: string): Promise<void> {
    await this.#client.query("select pg_advisory_lock(hashtextextended($1, 0))", [name]);
  }

  async #select(rest: string, ...values: unknown[]): Promise<Entry[]> {
    return (await this.#client.query<Entry>(`select * from fleet.register ${rest}`, values)).rows;
  }

  all(): Promise<Entry[]> {
    return this.#select("order by name, cluster");
  }

  async find(name: string): Promise<Entry | undefined> {
    return (await this.#select("where name = $1", name))[0];
  }

  async ready(name: string): Promise<Entry> {
    const entry = await this.find(name);
    if (entry?.stage !== "ready") {
      throw cliErrors.error(
        "no_cluster",
        `the fleet has no database ${name} that is ready: see "quorate fleet list"`,
      );
    }
    return entry;
  }

  async taken(): Promise<Taken> {
    const seats: Seat[] = [...this.fleet.keeper, ...(await this.all()).flatMap((each) => each.seats)];
    return new Map(
      [...Map.groupBy(seats, ({ host }) => host)].map(([host, own]) => [
        host,
        new Set(own.map(({ slot }) => slot)),
      ]),
    );
  }

  spares(recipe: Recipe): Promise<Entry[]> {
    return this.#select("where name is null and stage = 'ready' and recipe = $1", recipe);
  }

  /** One transaction, while no other command writes: `decide` reads, and its entry goes into the register and the map. */
  async write<T extends Entry | undefined>(decide: () => T | Promise<T>): Promise<T> {
    await this.#client.query("begin; lock fleet.register in exclusive mode");
    try {
      const entry = await decide();
      if (entry !== undefined) {
        await this.#client.query(
          `insert into fleet.register select * from jsonb_populate_record(null::fleet.register, $1)
           on conflict (cluster) do update set name = excluded.name, stage = excluded.stage, limits = excluded.limits`,
          [entry],
        );
        await this.#client.query(
          entry.stage === "dropping" ? removeTenantSql(entry.cluster) : putTenantsSql([this.#tenant(entry)]),
        );
      }
      await this.#client.query("commit");
      if (entry !== undefined) {
        betweenSteps();
      }
      return entry;
    } catch (error) {
      await this.#client.query("rollback").catch(() => undefined);
      throw error;
    }
  }

  /** Its seats are free again. */
  async forget({ cluster }: Entry): Promise<void> {
    await this.#client.query("delete from fleet.register where cluster = $1", [cluster]);
  }

  #tenant({ cluster, name, stage, seats, limits }: Entry): Tenant {
    return {
      name: cluster,
      id: cluster,
      nodes: nodesAt(this.fleet.hosts, seats).map(({ id, host, ports }) => ({
        id,
        host,
        grpcPort: ports.grpc,
        machine: id,
      })),
      databases: stage === "ready" && name !== null ? [{ name, inside: "app" }] : [],
      limits,
    };
  }
}

export async function withRegister<T>(fleet: Fleet, work: (register: Register) => Promise<T>): Promise<T> {
  const leader = await leaderNode(clusterIn(fleet, { cluster: keeperCluster, seats: fleet.keeper })).catch(
    () => {
      throw cliErrors.error(
        "not_running",
        `the fleet's own cluster has no leader: start its hosts, or run "quorate fleet up"`,
      );
    },
  );
  return withSocketOf(leader, async ({ socketDirectory: host, port }) => {
    const options = `${ownSession} -c lock_timeout=10min -c idle_in_transaction_session_timeout=1min`;
    const client = new pg.Client({ host, port, user: "postgres", database: "postgres", options });
    await client.on("error", () => undefined).connect();
    return work(new Register(fleet, client)).finally(() => client.end());
  });
}
