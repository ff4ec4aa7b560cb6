/**
 * A trigger gets the rows of all shards in its transition tables. Its batch stops before it, and the gateway collects
 * them. See extension/src/sharding/triggers/transitions.c.
 */
import type { ShardName } from "@quorate/sharding";
import { failure } from "../connections/messages.ts";
import { placeOf, type Reports } from "./reports.ts";

/** Runs a step of `quorate.far_step()` on that shard. */
export type Ask = (shard: ShardName, step: "rows" | "join", name: string, rows: string) => Promise<string>;

const hexPerMegabyte = 2 * 1024 * 1024;

/** Above this, a statement trigger fires on each shard, and is refused if that could change its result. */
const usualLimit = 8 * hexPerMegabyte;

/** The same if the trigger uses sharded tables, because each of its calls may have to carry all rows as text. */
const travelLimit = hexPerMegabyte;

/** The limit where firing on each shard isn't possible: for row triggers, and after a shard has skipped a statement trigger. */
const hardLimit = 32 * hexPerMegabyte;

const tooLarge = failure({
  code: "54000",
  message: "the transition tables of a trigger can have at most 32 MB in a statement over several shards",
  hint: "Write the rows in several statements, or those of one key at a time.",
});

const hidesRows = failure({
  code: "0A000",
  message: "a row trigger with WHEN and a transition table cannot fire in this statement over several shards",
  detail: "PostgreSQL gives a shard's rows only to a trigger that fires there.",
  hint: "Test the condition in the trigger's function instead.",
});

type Taken = {
  readonly shard: ShardName;
  readonly hasRowTrigger: boolean;
  readonly hasCondition: boolean;
  readonly isLarge: boolean;
  /** Each has 0 for an old row or 1 for a new one, then its place (see `inOrderOfRows`), "=" and its bytes in hex. */
  readonly rows: readonly string[];
};

/**
 * The rows of an INSERT get the client's order. Each has the number of its run, and perhaps its own number and that of its
 * write. Old and new rows stay in step.
 */
function inOrderOfRows(all: readonly Taken[], reports: Reports): string[] {
  const placed = all.flatMap(({ shard, rows }) => {
    const numbers = reports.numbersOn(shard);
    return rows.map((row) => {
      const [run = 0, number = 0, write = 0] = row.slice(1, row.indexOf("=")).split("/").map(Number);
      return { row, write, place: run || placeOf(numbers, number) };
    });
  });
  return placed
    .sort((one, other) => one.write - other.write || one.place - other.place)
    .map(({ row }) => row);
}

const lengthOf = (rows: readonly string[]): number => rows.reduce((sum, { length }) => sum + length + 1, 0);

/** Of one statement. */
export class Transitions {
  readonly #ask: Ask;
  readonly #reports: Reports;
  /** By their names: the rows so far of those that no trigger has got yet. */
  readonly #collected = new Map<string, readonly string[]>();
  readonly #apart = new Set<string>();

  constructor(ask: Ask, reports: Reports) {
    this.#ask = ask;
    this.#reports = reports;
  }

  /** `need`: the answer of the step "fire". `shards`: those that have triggers waiting. */
  async supply(need: string, shards: readonly ShardName[]): Promise<void> {
    const [trigger, name = "", travels] = need.split(" ");
    const earlier = this.#collected.get(name);
    const mayStayApart = earlier === undefined && trigger !== "row";
    const limit = this.#apart.has(name) ? 0 : !mayStayApart ? hardLimit : travels ? travelLimit : usualLimit;
    const all = await this.#take(shards, name, limit - lengthOf(earlier ?? []));
    const passed = all.filter(({ hasCondition }) => hasCondition).map(({ shard }) => shard);
    if (passed.length > 0 && [...this.#reports.conditionalOn].some((shard) => !passed.includes(shard))) {
      throw hidesRows;
    }
    if (this.#apart.has(name) || all.some(({ isLarge }) => isLarge)) {
      const holders = all.filter(({ isLarge, rows }) => isLarge || rows.length > 0);
      const lacksRows = holders.length > 1 || this.#apart.has(name);
      if (earlier !== undefined || (lacksRows && all.some(({ hasRowTrigger }) => hasRowTrigger))) {
        throw tooLarge;
      }
      this.#apart.add(name);
      // If one shard has all rows, its firing is the only one.
      const idle = lacksRows ? [] : shards.filter((shard) => shard !== holders[0]?.shard);
      await this.#give(idle, name, "elsewhere");
      await this.#give(
        shards.filter((shard) => !idle.includes(shard)),
        name,
        "apart",
      );
      return;
    }
    const rows = [...(earlier ?? []), ...inOrderOfRows(all, this.#reports)];
    this.#collected.set(name, rows);
    if (trigger !== "skip") {
      this.#collected.delete(name);
      this.#reports.closesTransition(name);
      await this.#give(shards, name, ["all", ...rows].join());
    }
  }

  async #take(shards: readonly ShardName[], name: string, limit: number): Promise<Taken[]> {
    const all: Taken[] = [];
    for (const shard of shards) {
      const [triggers, ...rows] = (await this.#ask(shard, "rows", name, String(Math.max(limit, 0)))).split(
        ",",
      );
      const isLarge = rows[0] === "large";
      all.push({
        shard,
        hasRowTrigger: triggers !== "statement",
        hasCondition: triggers === "when",
        isLarge,
        rows: isLarge ? [] : rows,
      });
      limit = isLarge ? 0 : limit - lengthOf(rows);
    }
    return all;
  }

  async #give(shards: readonly ShardName[], name: string, rows: string): Promise<void> {
    for (const shard of shards) {
      await this.#ask(shard, "join", name, rows);
    }
  }
}
