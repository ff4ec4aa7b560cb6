/** Keeps the list of a reshard's carried tables so short that its switch fits into the pause. */
import type { ShardName } from "@quorate/sharding/map.ts";
import type { Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { defaultMaxPauseMs, type SwitchOptions, type Turn } from "../mover.ts";
import { connect, type Server, scoped } from "../server.ts";
import type { Difference } from "../stream/compare.ts";
import { Carrier, findLeftBehind } from "./carry.ts";
import { allowedMs, carryingMs, chooseCarried, plannedMs } from "./carry-choice.ts";
import { estimateWeights, measureWeights } from "./carry-facts.ts";
import { carriedTables, changesRanges, keepsFiles, type PlannedMove, shadowOf } from "./move.ts";
import { turnOver } from "./switch.ts";

const pauseOf = ({ mostPauseMs }: SwitchOptions): number => mostPauseMs ?? defaultMaxPauseMs;

/** The first may have met a busy moment. */
const maxOverruns = 2;

export class Carrying {
  readonly #serverOf: (shard: ShardName) => Server;
  /** Of the turns that are ready to switch. */
  readonly #carriers = new WeakMap<Turn, Carrier>();
  /** The limits of the pauses that carrying has used up, although the estimate fitted. */
  readonly #overrunsMs: number[] = [];

  constructor(serverOf: (shard: ShardName) => Server) {
    this.#serverOf = serverOf;
  }

  #onAll<T>(move: PlannedMove, turn: Turn, work: (sessions: pg.Client[]) => Promise<T>): Promise<T> {
    return scoped(turn.signal, async (signal) =>
      work(await Promise.all(move.shards.map((shard) => connect(this.#serverOf(shard), signal)))),
    );
  }

  #hasOverrun(options: SwitchOptions): boolean {
    return this.#overrunsMs.filter((ms) => ms >= pauseOf(options)).length >= maxOverruns;
  }

  /** Adds the first list to a new move. */
  async plan(move: PlannedMove, turn: Turn): Promise<PlannedMove> {
    const all = { ...move, carried: [...move.tables.keys()] };
    const spares = (shard: ShardName): boolean =>
      move.tables.some((table) => keepsFiles(all, table, shard) && shadowOf(all, table, "new", shard));
    if (!changesRanges(move) || !move.shards.some(spares)) {
      return move;
    }
    const carried = await this.#onAll(move, turn, async (sessions) => {
      // The caller keeps definitions waiting, and no server would see a deadlock with one of them.
      await Promise.all(sessions.map((session) => session.query("set lock_timeout = '200ms'")));
      return chooseCarried(await estimateWeights(sessions, all), plannedMs(defaultMaxPauseMs));
    });
    return carried.length === 0 ? move : { ...move, carried };
  }

  async exceedsPause(move: PlannedMove, from: Side, options: SwitchOptions, turn: Turn): Promise<boolean> {
    if (carriedTables(move).length === 0) {
      return false;
    }
    const weights = await this.#onAll(move, turn, (sessions) => measureWeights(sessions, move, from));
    return this.#hasOverrun(options) || carryingMs(weights) > allowedMs(pauseOf(options));
  }

  /** Returns the move if its list has become shorter. The workflow's record must say already that the sides aren't compared. */
  async revise(
    move: PlannedMove,
    from: Side,
    options: SwitchOptions,
    turn: Turn,
  ): Promise<PlannedMove | undefined> {
    if (carriedTables(move).length === 0) {
      return undefined;
    }
    return this.#onAll(move, turn, async (sessions) => {
      const withinMs = this.#hasOverrun(options) ? 0 : plannedMs(pauseOf(options));
      const carried = chooseCarried(await measureWeights(sessions, move, from), withinMs);
      if (carried.length === carriedTables(move).length) {
        return undefined;
      }
      const { rowCount } = await (sessions[0] as pg.Client).query(
        "update quorate.moves set plan = plan || $3 where id = $1 and turn = $2",
        [move.id, turn.number, JSON.stringify({ carried })],
      );
      if (rowCount !== 1) {
        throw turnOver(turn);
      }
      return { ...move, carried };
    });
  }

  async leftBehind(move: PlannedMove, serving: Side, turn: Turn): Promise<Difference[]> {
    return carriedTables(move).length === 0
      ? []
      : this.#onAll(move, turn, (sessions) => findLeftBehind(sessions, move, serving));
  }

  /** Before the pause. */
  async prepare(move: PlannedMove, from: Side, { accept }: SwitchOptions, turn: Turn): Promise<void> {
    if (carriedTables(move).length > 0) {
      turn.doing("reading the rows that change their shard");
      const prepare = (sessions: pg.Client[]) =>
        Carrier.prepare(sessions, move, from, { mayDiffer: accept !== undefined });
      this.#carriers.set(turn, await this.#onAll(move, turn, prepare));
    }
  }

  /** In the sessions of the switch. */
  async carry(sessions: readonly pg.Client[], options: SwitchOptions, turn: Turn): Promise<void> {
    const sinceMs = performance.now();
    try {
      await this.#carriers.get(turn)?.carry(sessions);
    } catch (error) {
      if (performance.now() - sinceMs > allowedMs(pauseOf(options))) {
        this.#overrunsMs.push(pauseOf(options));
      }
      throw error;
    }
  }
}
