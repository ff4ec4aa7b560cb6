/** The mover for all that moves inside a database (docs/internals/decisions.md#0021-shadow-tables). */

import { codeOf, sleep } from "@quorate/common";
import type { ShardName } from "@quorate/sharding/map.ts";
import {
  addShadowsSql,
  hasShadowsSql,
  removeShadowsSql,
  spareSnapshotsSql,
} from "@quorate/sharding/sql/sharding-extension.ts";
import { otherSide, type Serving, type Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Fence, Mover, Surroundings, SwitchOptions, Turn } from "../mover.ts";
import { connect, type Server, withSession } from "../server.ts";
import type { Difference } from "../stream/compare.ts";
import type { StreamPlan } from "../stream/plan.ts";
import { Carrying } from "./carrying.ts";
import { isSharded, shardsOf } from "./catalog.ts";
import { type EndedMove, endedMove, gaveWay, gaveWayNote, noteOldSideNeeds } from "./giving-way.ts";
import {
  changesRanges,
  fillsAnew,
  isPlain,
  laneShare,
  lanesOf,
  ledgerOf,
  type Move,
  noShard,
  type PlannedMove,
  publicationOf,
  sourcesInOrder,
} from "./move.ts";
import { obstaclesOn } from "./pause.ts";
import { isExtensionNeedless } from "./plain.ts";
import {
  analyzeShadows,
  beginSql,
  describeAgain,
  indexShadows,
  largeIndexes,
  makeShadows,
  tablesAround,
} from "./shadows.ts";
import { decideSwitch, endEarlierSwitches, lockTables, resolveEarlierSwitches, turnOver } from "./switch.ts";

/** Runs at home, in a transaction in which no definition can change. */
export type Planner = (home: pg.Client) => Promise<Move>;

type Needs = { readonly needsShards: boolean; readonly givesWay?: boolean };

const hasShadows = async (session: pg.Client): Promise<boolean> =>
  (await session.query(hasShadowsSql)).rowCount === 1;

const maxLockTries = 30;
const betweenLockTriesMs = 500;
const maxLooksForObstacles = 10;
const betweenLooksMs = 200;

const calledSql = `select sum(hashtextextended(text, 0))::text as stamp from (
  select (p.oid, prosrc, prosqlbody, proargdefaults, proconfig, proisstrict)::text from pg_proc p
    where p.oid >= 16384 and pronamespace::regnamespace::text !~ '^(pg_temp_|quorate$)'
  union all select m::text from pg_ts_config_map m union all select d::text from pg_ts_dict d) texts (text)`;

/** What the checks of a shard raise: features, names, values and states that don't fit. */
function asRefusal(error: unknown): unknown {
  return error instanceof pg.DatabaseError && /^(0A|22|23503|3F|42|55000)/.test(error.code ?? "")
    ? materializerErrors.error(
        "move_refused",
        [`${error.message}.`, error.detail, error.hint].filter(Boolean).join(" "),
      )
    : error;
}

function unlessNoDatabase(error: unknown): undefined {
  if (codeOf((error as Error).cause) !== "3D000") {
    throw error;
  }
}

class ShardMover implements Mover {
  readonly deletesOldSide = true;
  readonly followsWhileIndexing = true;
  readonly #around: Surroundings;
  readonly #database: string;
  readonly #planner: Planner;
  readonly #needsShards: boolean;
  readonly #givesWay: boolean;
  readonly #carrying = new Carrying((shard) => this.#server(shard));
  /** A schema change has ended the move on another shard than home. */
  #hasEndedElsewhere = false;

  constructor(
    around: Surroundings,
    database: string,
    planner: Planner,
    { needsShards, givesWay = false }: Needs,
  ) {
    this.#givesWay = givesWay;
    this.#needsShards = needsShards;
    this.#around = around;
    this.#database = database;
    this.#planner = planner;
  }

  #server(shard: ShardName): Server {
    return shard === noShard ? this.#around.own(this.#database) : this.#around.shard(shard, this.#database);
  }

  #atHome<T>(turn: Turn, work: (home: pg.Client) => Promise<T>): Promise<T> {
    return withSession(this.#around.own(this.#database), turn.signal, work);
  }

  #onEach<T>(
    shards: readonly ShardName[],
    turn: Turn,
    work: (session: pg.Client, shard: ShardName) => Promise<T>,
  ): Promise<T[]> {
    return Promise.all(
      shards.map((shard) => withSession(this.#server(shard), turn.signal, (session) => work(session, shard))),
    );
  }

  async #storedMove(home: pg.Client): Promise<PlannedMove | undefined> {
    return (await home.query("select plan from quorate.moves where id = $1", [this.#around.id])).rows[0]
      ?.plan;
  }

  /** Undefined: `prepare` has made nothing, perhaps because the spec names no sharded database. */
  #moveIfAny(turn: Turn): Promise<PlannedMove | undefined> {
    return this.#atHome(turn, async (home) =>
      (await hasShadows(home)) ? this.#storedMove(home) : undefined,
    ).catch(unlessNoDatabase);
  }

  /** A move that has given way still has its slots, and perhaps shadows on some shards. */
  async #remains(turn: Turn): Promise<PlannedMove | EndedMove | undefined> {
    return (
      (await this.#moveIfAny(turn)) ??
      this.#atHome(turn, (home) => endedMove(home, this.#around.id)).catch(unlessNoDatabase)
    );
  }

  async #move(turn: Turn): Promise<PlannedMove> {
    const move = await this.#moveIfAny(turn);
    if (move === undefined) {
      throw materializerErrors.error(
        "move_refused",
        `database "${this.#database}" knows nothing of this move. Cancel it.`,
      );
    }
    return move;
  }

  /** Each try holds up clients only for a moment. */
  async #change<T>(session: pg.Client, turn: Turn, work: () => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      try {
        await session.query(beginSql);
        // The first check spares clients the locks of a try that would fail.
        await (this.#givesWay && session.query(spareSnapshotsSql(tries)));
        const result = await work();
        await (this.#givesWay && session.query(spareSnapshotsSql(tries)));
        await session.query("commit");
        return result;
      } catch (error) {
        if (!/^(55P03|40P01)$/.test(codeOf(error) ?? "") || tries === maxLockTries) {
          throw asRefusal(error);
        }
        await session.query("rollback");
        turn.doing(
          `waiting for the locks of its tables${this.#givesWay ? ", or for a transaction above READ COMMITTED" : ""}`,
          "waiting",
        );
        await sleep(betweenLockTriesMs, turn.signal);
      }
    }
  }

  async #plan(home: pg.Client, turn: Turn): Promise<PlannedMove> {
    const [first = noShard, ...rest] = await shardsOf(home);
    const move = { ...(await this.#planner(home)), id: this.#around.id, shards: [first, ...rest] };
    const others = (await home.query<{ plan: Move }>("select plan from quorate.moves")).rows;
    if (others.some(({ plan }) => changesRanges(plan) || changesRanges(move))) {
      throw materializerErrors.error(
        "move_refused",
        `ranges can't change while another workflow moves rows of "${this.#database}". Complete or cancel the other one first.`,
      );
    }
    return this.#carrying.plan(move, turn);
  }

  /** Home comes first: from then on it refuses definitions for all shards. */
  async prepare(turn: Turn): Promise<void> {
    const move = await this.#atHome(turn, async (home) => {
      if (!this.#needsShards) {
        await home.query(addShadowsSql).catch((error: unknown) => Promise.reject(asRefusal(error)));
      } else if (!(await isSharded(home))) {
        throw materializerErrors.error(
          "move_refused",
          `database "${this.#database}" has no shards. Name a sharded one.`,
        );
      }
      return this.#change(home, turn, async () => {
        if (await endedMove(home, this.#around.id)) {
          return undefined;
        }
        const planned = (await this.#storedMove(home)) ?? (await this.#plan(home, turn));
        await makeShadows(home, planned, planned.shards[0] as ShardName, turn.number);
        return planned;
      });
    });
    if (move === undefined) {
      return;
    }
    await this.#onEach(move.shards.slice(1), turn, (session, shard) =>
      this.#change(session, turn, () => makeShadows(session, move, shard, turn.number)),
    );
    await this.#watchTables(move, turn);
    await this.#addLargeIndexes(move, turn);
  }

  async #addLargeIndexes(move: PlannedMove, turn: Turn): Promise<void> {
    const large = (await this.#onEach(move.shards, turn, (session) => largeIndexes(session, move.id))).flat();
    if (large.length > 0) {
      await this.#onEach(move.shards, turn, (session, shard) =>
        indexShadows({ server: this.#server(shard), session }, move, shard, turn, large),
      );
    }
  }

  /** Each table is locked by itself. The old rows are checked when no new one can refer to another key. */
  async #watchTables({ id, shards }: PlannedMove, turn: Turn): Promise<void> {
    await this.#onEach(shards, turn, async (session) => {
      const tables = await tablesAround(session, id);
      for (const table of tables) {
        await this.#change(session, turn, () =>
          session.query("select quorate.watch_table($1::oid)", [table]),
        );
      }
      for (const table of tables) {
        turn.doing("checking that rows refer only to rows with their own key");
        await session.query("select quorate.check_links($1, true)", [[table]]).catch((error: unknown) => {
          throw asRefusal(error);
        });
      }
    });
  }

  settle(turn: Turn): Promise<Serving> {
    return this.#atHome(turn, async (home) => {
      await endEarlierSwitches(home, this.#around.id, turn);
      const { rows } = await home.query<Serving>(
        "update quorate.moves set turn = $2 where id = $1 and turn <= $2 returning side, since::float8",
        [this.#around.id, turn.number],
      );
      const found = rows[0] ?? (await endedMove(home, this.#around.id));
      if (found === undefined) {
        throw turnOver(turn);
      }
      const isOver = rows[0] === undefined || this.#hasEndedElsewhere;
      return { side: found.side, since: found.since, ...(isOver && { isOver }) };
    });
  }

  /** Only the sessions and the prepared transactions of a switch keep writers out. */
  async open(_serving: Side, turn: Turn): Promise<void> {
    const serving = await this.settle(turn);
    const { id, shards } = await this.#move(turn);
    await this.#atHome(turn, (home) =>
      this.#onEach(shards.slice(1), turn, async (session) => {
        await endEarlierSwitches(session, id, turn);
        await resolveEarlierSwitches(session, home, id, serving, turn);
        if (await endedMove(session, id)) {
          this.#hasEndedElsewhere = true;
          throw gaveWay();
        }
      }),
    );
  }

  async streams(from: Side, turn: Turn): Promise<readonly StreamPlan[]> {
    const move = await this.#move(turn);
    const ledger = ledgerOf(move.id);
    return sourcesInOrder(move, from)
      .map((source) => ({
        source: this.#server(source),
        publication: publicationOf(move.id, from),
        fillsAnew: fillsAnew(move, from),
        lanes: lanesOf(move, from, source).map(({ target, tables }) => ({
          target: this.#server(target),
          ledger,
          tables,
          share: laneShare(move, from, source, target),
          comparesGenerated: true,
        })),
      }))
      .filter(({ lanes }) => lanes.length > 0);
  }

  /** Streams write only shadows. */
  copiesAgain(): boolean {
    return true;
  }

  async indexEmpty(turn: Turn): Promise<void> {
    const move = await this.#move(turn);
    await this.#onEach(move.shards, turn, (session, shard) =>
      indexShadows({ server: this.#server(shard), session }, move, shard, turn),
    );
  }

  async exceedsPause(from: Side, options: SwitchOptions, turn: Turn): Promise<boolean> {
    return this.#carrying.exceedsPause(await this.#move(turn), from, options, turn);
  }

  async extendCopy(from: Side, options: SwitchOptions, turn: Turn): Promise<boolean> {
    const revised = await this.#carrying.revise(await this.#move(turn), from, options, turn);
    await (revised && this.#addLargeIndexes(revised, turn));
    return revised !== undefined;
  }

  async finishCopy(turn: Turn, catchUp: () => Promise<void>): Promise<void> {
    const move = await this.#move(turn);
    const finish = (shard: ShardName): Promise<void> =>
      withSession(turn.pacing(this.#server(shard)), turn.signal, async (session) => {
        await indexShadows({ server: this.#server(shard), session }, move, shard, turn);
        await analyzeShadows(session, move.id);
      });
    await Promise.all(move.shards.map(finish));
    await catchUp();
  }

  async finishComparison(
    { side, since }: Serving,
    found: readonly Difference[],
    turn: Turn,
  ): Promise<readonly Difference[]> {
    if (since === 0) {
      return found;
    }
    const move = await this.#move(turn);
    const all = [...found, ...(await this.#carrying.leftBehind(move, side, turn))];
    if (move.givesWay) {
      await this.#onEach(move.shards, turn, (session) =>
        noteOldSideNeeds(session, move.id, { sidesDiffer: all.length > 0 }),
      );
    }
    return all;
  }

  /** Nothing holds what a conversion's functions call, or a text search configuration. */
  async stamp(turn: Turn): Promise<string | undefined> {
    const { tables } = await this.#move(turn);
    return tables.some((table) => table.new.conversions !== undefined)
      ? this.#atHome(turn, async (home) => (await home.query(calledSql)).rows[0].stamp)
      : undefined;
  }

  async ready(to: Side, options: SwitchOptions, turn: Turn): Promise<void> {
    const move = await this.#move(turn);
    const { id, shards, tables } = move;
    if (tables.some((table) => table[to].filling === "never")) {
      throw materializerErrors.error("move_refused", "this workflow goes one way. Complete it.");
    }
    if (!isPlain(move)) {
      await this.#atHome(turn, (home) =>
        this.#change(home, turn, async () => {
          await home.query("select quorate.try_places($1, $2)", [JSON.stringify(tables), to]);
          await describeAgain(home);
        }),
      );
    }
    await this.#carrying.prepare(move, otherSide(to), options, turn);
    for (let looks = 1; ; looks++) {
      const found = await this.#onEach(shards, turn, async (session, shard) =>
        (await obstaclesOn(session, id, options)).map((what) =>
          shard === noShard ? what : `on ${shard}, ${what}`,
        ),
      );
      const obstacles = found.flat().join("; ");
      if (obstacles === "") {
        return;
      }
      if (looks === maxLooksForObstacles) {
        throw materializerErrors.error("held_up", `the pause would be long: ${obstacles}`);
      }
      turn.doing(`waiting: ${obstacles}`, "waiting");
      await sleep(betweenLooksMs, turn.signal);
    }
  }

  async fence(from: Side, options: SwitchOptions, turn: Turn): Promise<Fence> {
    const move = await this.#move(turn);
    const scope = new AbortController();
    const signal = AbortSignal.any([turn.signal, scope.signal]);
    const end = (): void => scope.abort(new Error("this switch has ended"));
    try {
      const sessions = await Promise.all(move.shards.map((shard) => connect(this.#server(shard), signal)));
      await lockTables(sessions, move, options, turn);
      return {
        carry: () => this.#carrying.carry(sessions, options, turn),
        decide: () => decideSwitch(sessions, move, otherSide(from), options, turn).finally(end),
      };
    } catch (error) {
      end();
      throw error;
    }
  }

  async sources(turn: Turn): Promise<readonly Server[]> {
    return (await this.#remains(turn))?.shards.map((shard) => this.#server(shard)) ?? [];
  }

  /** The tables have the side that is kept. Home comes last, because it has the list of shards. */
  async cleanUp(_keep: Side, _force: boolean, turn: Turn): Promise<readonly string[]> {
    const remains = await this.#remains(turn);
    const { id = "", shards = [] } = remains ?? {};
    for (const some of [shards.slice(1), shards.slice(0, 1)]) {
      await this.#onEach(some, turn, async (session) => {
        for (const table of await tablesAround(session, id)) {
          await this.#change(session, turn, () =>
            session.query("select quorate.release_table($1, $2::oid)", [id, table]),
          );
        }
        await this.#change(session, turn, () => session.query("select quorate.end_move($1)", [id]));
      });
    }
    await (this.#needsShards || this.#removeShadows(turn));
    return this.#hasEndedElsewhere || (remains !== undefined && "side" in remains) ? [gaveWayNote] : [];
  }

  /** A database without shards is then as it was. */
  #removeShadows(turn: Turn): Promise<void> {
    return this.#atHome(turn, async (home) => {
      if (
        (await hasShadows(home)) &&
        !(await isSharded(home)) &&
        (await isExtensionNeedless(home, turn.signal))
      ) {
        await this.#change(home, turn, () => home.query(removeShadowsSql));
      }
    }).catch(unlessNoDatabase);
  }
}

export const shardMover = (
  around: Surroundings,
  database: string,
  planner: Planner,
  needs: Needs = { needsShards: true },
): Mover => new ShardMover(around, database, planner, needs);
