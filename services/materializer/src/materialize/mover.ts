/** The workflow "materialize": a table that stays equal to a query (docs/workflows.md). Its old side serves for ever. */
import { codeOf } from "@quorate/common";
import type { ShardName } from "@quorate/sharding/map.ts";
import type { Serving } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import { z } from "zod";
import { materializerErrors } from "../error-codes.ts";
import type { Mover, Surroundings, Turn } from "../mover.ts";
import { readingConstants } from "../own-settings.ts";
import { type Server, withSession } from "../server.ts";
import { isSharded, rangesOf, shardsOf } from "../shards/catalog.ts";
import { ledgerOf, type Place, rowsBetween } from "../shards/move.ts";
import { type LanePlan, type StreamPlan, sqlName, type TableName, type TablePlan } from "../stream/plan.ts";
import { define, type OnEach } from "./define.ts";
import { type Definition, ownName } from "./definition.ts";
import { derivationOf } from "./derivations.ts";
import { addExtension, dropObjects, holdSource, makeObjects, setWhole, storedDefinition } from "./objects.ts";

const specSchema = z.object({
  database: z.string(),
  table: z.string(),
  query: z.string(),
  key: z.string().optional(),
  shard: z.string().optional(),
});

const refused = (text: string): Error => materializerErrors.error("materialize_refused", text);

function explained(error: unknown): unknown {
  if (/^(55P03|40P01)$/.test(codeOf(error) ?? "")) {
    return materializerErrors.error(
      "held_up",
      "it needs its tables for itself for a moment, and open transactions use them",
    );
  }
  return error instanceof pg.DatabaseError && /^(0A|22|2B|3F|42|55)/.test(error.code ?? "")
    ? refused([`${error.message}.`, error.detail, error.hint].filter(Boolean).join(" "))
    : error;
}

/** The rows of the source on one server that belong to the target on another. */
type Route = { readonly from: Server; readonly to: Server } & Pick<TablePlan, "filter">;

class MaterializeMover implements Mover {
  readonly #spec: z.infer<typeof specSchema>;
  readonly #around: Surroundings;
  readonly #own: Server;

  constructor(spec: unknown, around: Surroundings) {
    this.#spec = specSchema.parse(spec);
    this.#around = around;
    this.#own = around.own(this.#spec.database);
  }

  #shard(name: ShardName): Server {
    return this.#around.shard(name, this.#spec.database);
  }

  #define(turn: Turn, change: (home: pg.Client, onEach: OnEach) => Promise<boolean>): Promise<void> {
    return define(this.#own, (name) => this.#shard(name), turn.signal, change).catch((error: unknown) => {
      throw explained(error);
    });
  }

  prepare(turn: Turn): Promise<void> {
    const { id } = this.#around;
    const { table, query, key, shard } = this.#spec;
    return this.#define(turn, async (home, onEach) => {
      if ((await storedDefinition(home, id)) !== undefined) {
        return false;
      }
      await onEach(addExtension);
      const sql = "select quorate.plan_materialized($1, $2, $3, $4) as definition";
      const [{ definition: planned }] = (
        await readingConstants(home, () => home.query(sql, [table, query, key, shard]))
      ).rows;
      const definition: Definition = { ...planned, countsScales: true };
      await onEach((session) => makeObjects(session, id, definition));
      await onEach((session) => holdSource(session, id, definition));
      return true;
    });
  }

  async settle(): Promise<Serving> {
    return { side: "old", since: 0 };
  }

  /** Nothing ever fences the source. */
  async open(): Promise<void> {}

  /** Neither table can get another place, so these are always the same. */
  async #routes(home: pg.Client, { source, target, keyInSource = "" }: Definition): Promise<Route[]> {
    if (!(await isSharded(home))) {
      return [{ from: this.#own, to: this.#own }];
    }
    const placeOf = async (table: TableName): Promise<Place> =>
      (await home.query("select quorate.place_of($1) as place", [sqlName(table)])).rows[0].place;
    const [old, place] = [await placeOf(source), await placeOf(target)];
    const table = {
      ...source,
      isLeaf: true,
      old,
      new: place.kind === "sharded" ? { ...place, key: keyInSource } : place,
    };
    const [shards, ranges] = [await shardsOf(home), await rangesOf(home)];
    const move = { tables: [table], ranges: { old: ranges, new: ranges } };
    return shards.flatMap((from) =>
      shards.flatMap((to) => {
        const rows = rowsBetween(move, table, "old", from, to);
        return rows === undefined ? [] : [{ from: this.#shard(from), to: this.#shard(to), ...rows }];
      }),
    );
  }

  #layout(turn: Turn): Promise<{ readonly definition: Definition; readonly routes: readonly Route[] }> {
    return withSession(this.#own, turn.signal, async (home) => {
      const definition = await storedDefinition(home, this.#around.id);
      if (definition === undefined) {
        throw refused(
          `database "${this.#spec.database}" knows nothing of this materialised table. Cancel the workflow.`,
        );
      }
      return { definition, routes: await this.#routes(home, definition) };
    });
  }

  async streams(_from: unknown, turn: Turn): Promise<readonly StreamPlan[]> {
    const { definition, routes } = await this.#layout(turn);
    const { id } = this.#around;
    const ledger = ledgerOf(id);
    const derivation = derivationOf(definition, ledger);
    const laneOf = ({ from: _, to, ...rows }: Route): LanePlan => ({
      target: to,
      ledger,
      tables: definition.leaves.map((source) => ({ source, target: definition.target, derivation, ...rows })),
    });
    return [...Map.groupBy(routes, ({ from }) => from.name).values()].map((some) => ({
      source: (some[0] as Route).from,
      publication: ownName(id),
      lanes: some.map(laneOf),
    }));
  }

  copiesAgain(): boolean {
    return true;
  }

  /** Also on shards without its rows, where a statement over several shards may name it. */
  async setWhole(isWhole: boolean, turn: Turn): Promise<void> {
    for (const server of await this.sources(turn)) {
      await withSession(server, turn.signal, (session) =>
        setWhole(session, this.#around.id, isWhole, turn.number),
      );
    }
  }

  async finishCopy(turn: Turn): Promise<void> {
    const { definition, routes } = await this.#layout(turn);
    for (const server of new Map(routes.map(({ to }) => [to.name, to])).values()) {
      await withSession(server, turn.signal, (session) =>
        session.query(`analyze ${sqlName(definition.target)}`),
      );
    }
  }

  /** quorate.check_order() lets no switch come so far. */
  ready(): Promise<never> {
    return Promise.reject(refused("a materialised table can't be switched"));
  }

  fence(): Promise<never> {
    return this.ready();
  }

  /** None if the spec names no database. */
  sources(turn: Turn): Promise<readonly Server[]> {
    return withSession(this.#own, turn.signal, async (home) =>
      (await isSharded(home)) ? (await shardsOf(home)).map((name) => this.#shard(name)) : [this.#own],
    ).catch((error: unknown) => (codeOf((error as Error).cause) === "3D000" ? [] : Promise.reject(error)));
  }

  async cleanUp(_keep: unknown, _force: boolean, turn: Turn): Promise<readonly string[]> {
    const { id } = this.#around;
    if ((await this.sources(turn)).length > 0) {
      // Its slots are gone, and a view may keep it for long.
      await this.setWhole(false, turn);
      await this.#define(turn, async (home, onEach) => {
        const definition = await storedDefinition(home, id);
        if (definition !== undefined) {
          await onEach((session) => dropObjects(session, id, definition));
        }
        return definition !== undefined;
      });
    }
    return [];
  }
}

export const materializeMover = (spec: unknown, around: Surroundings): Mover =>
  new MaterializeMover(spec, around);
