/**
 * A trigger gets the rows of all shards in its transition tables. Its batch stops before it, and the gateway collects
 * them. See extension/src/sharding/triggers/transitions.c.
 */
import type { ShardName } from "@quorate/sharding";
import { failure } from "../connections/messages.ts";
import { placeOf, type Reports } from "./reports.ts";
import type { Transaction } from "./transaction.ts";

/** Runs a step of `quorate.far_step()` on that shard. */
export type Ask = (shard: ShardName, step: "rows" | "join", name: string, rows: string) => Promise<string>;

const hexPerMegabyte = 2 * 1024 * 1024;

/**
 * Above this, a statement trigger fires on each shard, and is refused if that could change its result. Most such triggers
 * only copy their rows, which is much faster on the shard of those rows.
 */
const usualLimit = hexPerMegabyte;

/** It applies where there is no such way out: to row triggers, and once a shard has left out a statement trigger. */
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
  /** Each is "SIDE RUN=HEX" without the space. */
  readonly rows: readonly string[];
};

/** The rows of an INSERT get the client's order, if they were dealt out or written in runs. Old and new rows stay in step. */
function inOrderOfRows(all: readonly Taken[], reports: Reports): string[] {
  const placed = all.flatMap(({ shard, rows }) => {
    const numbers = reports.numbersOn(shard);
    const counts = { old: 0, new: 0 };
    return rows.map((row) => {
      const number = row.startsWith("0") ? ++counts.old : ++counts.new;
      return {
        row,
        place: Number(row.slice(1, row.indexOf("="))) || (numbers ? placeOf(numbers, number) : 0),
      };
    });
  });
  return placed.sort((one, other) => one.place - other.place).map(({ row }) => row);
}

const lengthOf = (rows: readonly string[]): number => rows.reduce((sum, { length }) => sum + length + 1, 0);

/** Of one statement. */
export class Transitions {
  readonly #ask: Ask;
  readonly #transaction: Transaction;
  /** By their names: the rows so far of those that no trigger has got yet. */
  readonly #collected = new Map<string, readonly string[]>();
  readonly #apart = new Set<string>();

  constructor(ask: Ask, transaction: Transaction) {
    this.#ask = ask;
    this.#transaction = transaction;
  }

  /** `need`: the answer of the step "fire" on `asker`. `shards`: those that have triggers waiting. */
  async supply(asker: ShardName, need: string, shards: readonly ShardName[]): Promise<void> {
    const [trigger, name = ""] = need.split(" ");
    const earlier = this.#collected.get(name);
    const mayStayApart = earlier === undefined && trigger !== "row";
    const limit = this.#apart.has(name) ? 0 : mayStayApart ? usualLimit : hardLimit;
    const all = await this.#take(shards, name, limit - lengthOf(earlier ?? []));
    const passed = all.filter(({ hasCondition }) => hasCondition).length;
    if (passed > 0 && passed < Math.max(all.length, this.#transaction.touched.size)) {
      throw hidesRows;
    }
    if (this.#apart.has(name) || all.some(({ isLarge }) => isLarge)) {
      const holders = all.filter(({ isLarge, rows }) => isLarge || rows.length > 0);
      const lacksRows = holders.length > 1 || this.#apart.has(name);
      if (earlier !== undefined || (lacksRows && all.some(({ hasRowTrigger }) => hasRowTrigger))) {
        throw tooLarge;
      }
      this.#apart.add(name);
      await this.#give(all, name, () => "apart");
      return;
    }
    const rows = [...(earlier ?? []), ...inOrderOfRows(all, this.#transaction.reports)];
    this.#collected.set(name, rows);
    if (trigger !== "skip") {
      this.#collected.delete(name);
      this.#transaction.reports.closesTransition(name);
      const text = ["all", ...rows].join();
      // After a row trigger, any shard may be the one that fires the statement triggers.
      await this.#give(all, name, (each) =>
        trigger === "row" || each.shard === asker || each.hasRowTrigger ? text : "elsewhere",
      );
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

  async #give(all: readonly Taken[], name: string, rowsFor: (taken: Taken) => string): Promise<void> {
    for (const each of all) {
      await this.#ask(each.shard, "join", name, rowsFor(each));
    }
  }
}
