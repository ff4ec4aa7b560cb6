/** The register of a fleet: each cluster's seats, and how far its making or dropping has come. It lies beside the map. */

import { checkFormat, formats, messageOf, parseStored, poll, stamped } from "@quorate/common";
import { ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { Tenant } from "@quorate/config/fleet-map.ts";
import { nodesAt } from "@quorate/config/host-config.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { leaderNode } from "@quorate/control/deployment/observe.ts";
import { withSocketOf } from "@quorate/control/deployment/superuser.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import { betweenSteps } from "@quorate/control/interrupt.ts";
import {
  fleetFormatSql,
  fleetTablesSql,
  putTenantsSql,
  removeTenantSql,
} from "@quorate/proto/tables/fleet-tables.ts";
import pg from "pg";
import { clusterIn, type Fleet, openFleet, registerClusterOf, type Seated } from "./fleet-file.ts";
import { type Kept, keptSchema } from "./kept.ts";
import { type Taken, takenBy } from "./placement.ts";

/** A spare serves whoever asks for the same recipe. */
export type Recipe = {
  readonly nodes: number;
  readonly idleSeconds: number;
  readonly settings: Settings;
  /** The major version of PostgreSQL, if one was requested when the cluster was created. */
  readonly major?: number;
  /** The cluster that it is a copy of, and the moment as the operator wrote it. */
  readonly from?: string;
  readonly at?: string;
  /** For its copies: the one that it was given last, or has inherited. It is no option, so it isn't compared. */
  readonly policy?: string;
};

export const optionsOf = ({ policy: _, ...options }: Recipe): Recipe => options;

/** What an empty spare has in place of a digest, so that it becomes stale when the fleet gets another default version. */
export const digestOfEmpty = ({ major }: Fleet, recipe: Recipe): string | null =>
  recipe.major === undefined && major !== undefined ? `PostgreSQL ${major}` : null;

export type Entry = Seated & {
  /** A spare cluster has no name yet. */
  readonly name: string | null;
  /** Clients reach it only while it is ready. */
  readonly stage: "making" | "ready" | "dropping";
  readonly recipe: Recipe;
  readonly limits: NonNullable<Tenant["limits"]>;
  /** For a spare, this is the digest that its template's contents and policy had when it was copied. */
  readonly digest?: string | null;
};

/** How many spares of a recipe there shall be. */
export type Stock = { readonly recipe: Recipe; readonly count: number };

export type Dropped = Pick<Entry, "cluster" | "recipe" | "limits"> & {
  readonly name: string;
  readonly at: Date;
  /** This is absent if an earlier release has dropped the database, or if its nodes haven't been asked yet. */
  readonly kept?: Kept;
};

export const sparesLock = "(spares)";

const noteDroppedSql = (which: string): string => `insert into fleet.dropped
  select cluster, name, recipe, limits from fleet.register where stage = 'ready' and name is not null and ${which}
  on conflict (cluster) do update set at = excluded.at`;

const tableSql = `CREATE TABLE IF NOT EXISTS fleet.register (
  cluster text PRIMARY KEY, name text UNIQUE, stage text NOT NULL,
  seats jsonb NOT NULL, recipe jsonb NOT NULL, limits jsonb NOT NULL, digest text);
CREATE TABLE IF NOT EXISTS fleet.stocks (recipe jsonb NOT NULL, count int NOT NULL);
CREATE TABLE IF NOT EXISTS fleet.dropped (
  cluster text PRIMARY KEY, name text NOT NULL, recipe jsonb NOT NULL, limits jsonb NOT NULL,
  at timestamptz NOT NULL DEFAULT now(), kept jsonb)`;

/** Older registers lack the column. It looks first, because ALTER TABLE would wait for a lock in every command. */
const migrationSql = `DO $$ BEGIN
  IF to_regclass('fleet.dropped') IS NOT NULL AND NOT EXISTS (
    SELECT FROM pg_attribute WHERE attrelid = to_regclass('fleet.dropped') AND attname = 'kept')
  THEN ALTER TABLE fleet.dropped ADD IF NOT EXISTS kept jsonb; END IF;
END $$`;

type DroppedRow = Omit<Dropped, "kept"> & { readonly kept: unknown };

function droppedOf({ kept, ...rest }: DroppedRow): Dropped {
  if (kept === null) {
    return rest;
  }
  const parsed = parseStored(formats.keptData, keptSchema, kept, "the table fleet.dropped");
  if (!parsed.success) {
    throw parsed.error;
  }
  return { ...rest, kept: parsed.data };
}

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

  /** Whoever makes, moves or removes a cluster holds it, until the command ends. Returns it as it is then. */
  async hold(cluster: string): Promise<Entry | undefined> {
    await this.#client.query("select pg_advisory_lock(hashtextextended($1, 1))", [cluster]);
    return this.ofCluster(cluster);
  }

  /** Undefined, too, if another command holds it. */
  async holdIfFree(cluster: string): Promise<Entry | undefined> {
    const { rows } = await this.#client.query("select pg_try_advisory_lock(hashtextextended($1, 1)) as got", [
      cluster,
    ]);
    return rows[0].got ? this.ofCluster(cluster) : undefined;
  }

  async ofCluster(cluster: string): Promise<Entry | undefined> {
    return (await this.#select("where cluster = $1", cluster))[0];
  }

  /** Returns the entries, including those that another command is writing at this moment. */
  async settled(): Promise<Entry[]> {
    await this.write(() => undefined);
    return this.all();
  }

  async stocks(): Promise<Stock[]> {
    return (await this.#client.query<Stock>("select * from fleet.stocks")).rows;
  }

  async putStock({ recipe, count }: Stock): Promise<void> {
    await this.#client.query(
      "with old as (delete from fleet.stocks where recipe = $1) insert into fleet.stocks select $1, $2::int where $2 > 0",
      [recipe, count],
    );
  }

  /** The newest first. */
  async dropped(): Promise<Dropped[]> {
    return (await this.#client.query<DroppedRow>("select * from fleet.dropped order by at desc")).rows.map(
      droppedOf,
    );
  }

  /** Returns undefined if the cluster still exists, or if no client has ever used it. */
  async droppedCluster(cluster: string): Promise<Dropped | undefined> {
    const { rows } = await this.#client.query<DroppedRow>("select * from fleet.dropped where cluster = $1", [
      cluster,
    ]);
    return rows.map(droppedOf)[0];
  }

  async kept(cluster: string): Promise<Kept | undefined> {
    return (await this.droppedCluster(cluster))?.kept;
  }

  async putKept(cluster: string, kept: Kept): Promise<void> {
    const values = [cluster, stamped(formats.keptData, kept)];
    await this.#client.query("update fleet.dropped set kept = $2 where cluster = $1", values);
  }

  /** Whether the map has had this change. */
  async knows(stamp: string): Promise<boolean> {
    return (await this.#client.query("select from fleet.changes where stamp = $1", [stamp])).rowCount === 1;
  }

  /** This may only be called while nobody reads the map. */
  async replaceAll(entries: readonly Entry[]): Promise<void> {
    await this.#client.query(noteDroppedSql("cluster <> all($1)"), [entries.map(({ cluster }) => cluster)]);
    await this.#client.query("delete from fleet.register; delete from fleet.tenants");
    for (const entry of entries) {
      await this.write(() => entry);
    }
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
    // The fleet's own cluster may have moved since this command began.
    return takenBy(
      [registerClusterOf(openFleet(this.fleet)), ...(await this.all())].flatMap(({ seats }) => seats),
    );
  }

  spares(recipe: Recipe): Promise<Entry[]> {
    return this.#select(
      "where name is null and stage = 'ready' and recipe - 'policy' = $1",
      optionsOf(recipe),
    );
  }

  /** One transaction, while no other command writes: `decide` reads, and its entry goes into the register and the map. */
  async write<T extends Entry | undefined>(decide: () => T | Promise<T>): Promise<T> {
    await this.#client.query("begin; lock fleet.register in exclusive mode");
    try {
      const entry = await decide();
      if (entry?.stage === "dropping") {
        await this.#client.query(noteDroppedSql("cluster = $1"), [entry.cluster]);
        await this.#client.query("delete from fleet.stocks where recipe->>'from' = $1", [entry.cluster]);
      }
      if (entry !== undefined) {
        await this.#client.query(
          `insert into fleet.register select * from jsonb_populate_record(null::fleet.register, $1)
           on conflict (cluster) do update
           set name = excluded.name, seats = excluded.seats, stage = excluded.stage, limits = excluded.limits,
             recipe = excluded.recipe`,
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

  /** Removes the entry, which frees its seats. */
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
  // It may be changing its leader.
  const ask = () => leaderNode(clusterIn(fleet, registerClusterOf(fleet))).catch(() => undefined);
  const leader = await poll(ask, { what: "a leader", timeoutMs: 10_000, intervalMs: 250 }).catch(async () => {
    const { callHosts, complaintsOf } = await import("./orders.ts");
    const complaints = complaintsOf((await callHosts(fleet)).hindrances);
    if (complaints.length > 0) {
      throw cliErrors.error(
        "not_running",
        `no leader of the fleet's own cluster answers: ${complaints.join("; ")}`,
      );
    }
    throw cliErrors.error(
      "not_running",
      `the fleet's own cluster has no leader: start its hosts, or run "quorate fleet up". "quorate status --tenant fleet" says more`,
    );
  });
  return withSocketOf(leader, async ({ socketDirectory: host, port }) => {
    const options = `${ownSession} -c lock_timeout=10min -c idle_in_transaction_session_timeout=1min`;
    const client = new pg.Client({ host, port, user: "postgres", database: "postgres", options });
    let isLost = false;
    await client
      .on("error", () => {
        isLost = true;
      })
      .connect();
    try {
      checkFormat(formats.fleetTables, (await client.query(fleetFormatSql)).rows[0], "the schema fleet");
      await client.query(migrationSql);
      return await work(new Register(fleet, client));
    } catch (error) {
      throw isLost
        ? cliErrors.error(
            "node_unreachable",
            `the connection to the fleet's own cluster broke (${messageOf(error)}): run the command again`,
          )
        : error;
    } finally {
      await client.end();
    }
  });
}
