/**
 * Finds the statements that never return or change a row. All copies agree on those, whatever shards would do with rows.
 * Statements that differ only in their constants count once, so that a program that polls doesn't outweigh the others.
 */
import type { Answer } from "./answers.ts";
import { kept } from "./findings.ts";
import { tagOf } from "./judge.ts";
import { type Step, useOfRows } from "./steps.ts";

export type EmptyStatement = { readonly line: number; readonly statement: string; readonly count: number };

type Shape = {
  readonly line: number;
  readonly statement: string;
  readonly use: ReturnType<typeof useOfRows>;
  successes: number;
  hasRows: boolean;
};

const maxShapes = 10_000;
const maxListed = 1_000;

export class Coverage {
  readonly #shapes = new Map<string, Shape>();

  /** `answer`: of a copy without shards. */
  add({ line, sql }: Step, shape: string, answer: Answer): void {
    let known = this.#shapes.get(shape);
    if (known === undefined && this.#shapes.size < maxShapes) {
      known = { line, statement: kept(sql), use: useOfRows(sql), successes: 0, hasRows: false };
      this.#shapes.set(shape, known);
    }
    if (known !== undefined && answer.error === undefined) {
      known.successes++;
      known.hasRows ||= answer.results.some((result) => / [1-9]\d*$/.test(tagOf(result)));
    }
  }

  /** Those that have succeeded, but never with a row. */
  empty(): EmptyStatement[] {
    return [...this.#shapes.values()]
      .filter(({ use, successes, hasRows }) => use !== undefined && successes > 0 && !hasRows)
      .slice(0, maxListed)
      .map(({ line, statement, successes }) => ({ line, statement, count: successes }));
  }

  /** True if most of the writes, or of all statements that use rows, have always failed or found no row. */
  get isPoor(): boolean {
    const all = [...this.#shapes.values()].filter(({ use }) => use !== undefined);
    return [all, all.filter(({ use }) => use === "write")].some(
      (shapes) => 2 * shapes.filter(({ hasRows }) => !hasRows).length > shapes.length,
    );
  }
}
