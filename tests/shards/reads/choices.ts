/**
 * Random choices that are written down, so that they can be made again with small changes. A choice of 0 is the
 * simplest one: the first item, and "no". So a statement shrinks when its choices are left out or set to 0.
 */
import type { Random } from "@quorate/lab/random.ts";

/** `isValue`: it picks a constant, and leaves the statement's shape alone. */
export type Choice = { readonly fraction: number; readonly isValue: boolean };

export class Choices {
  readonly made: Choice[] = [];
  readonly #next: (at: number) => number;

  constructor(next: (at: number) => number) {
    this.#next = next;
  }

  static from(random: Random): Choices {
    return new Choices(() => random.fraction());
  }

  /** With `random`, the constants are new. */
  static again(made: readonly Choice[], random?: Random): Choices {
    return new Choices((at) => (random && made[at]?.isValue ? random.fraction() : (made[at]?.fraction ?? 0)));
  }

  #draw(isValue: boolean): number {
    const fraction = this.#next(this.made.length);
    this.made.push({ fraction, isValue });
    return fraction;
  }

  maybe(probability: number): boolean {
    return this.#draw(false) >= 1 - probability;
  }

  pick<Item>(items: readonly Item[]): Item {
    return items[Math.floor(this.#draw(false) * items.length)] as Item;
  }

  value<Item>(items: readonly Item[]): Item {
    return items[Math.floor(this.#draw(true) * items.length)] as Item;
  }

  /** Runs one of them. The numbers are their shares. */
  among<Item>(...ways: readonly (readonly [number, () => Item])[]): Item {
    let left = this.#draw(false) * ways.reduce((sum, [share]) => sum + share, 0);
    for (const [share, make] of ways) {
      left -= share;
      if (left < 0) {
        return make();
      }
    }
    throw new RangeError("nothing to pick from");
  }

  /** At least one. */
  several<Item>(more: number, most: number, make: () => Item): Item[] {
    const items = [make()];
    while (items.length < most && this.maybe(more)) {
      items.push(make());
    }
    return items;
  }

  shuffle<Item>(items: readonly Item[]): Item[] {
    const left = [...items];
    return items.flatMap(() => left.splice(Math.floor(this.#draw(false) * left.length), 1));
  }
}

/** `attempt`: whether these choices make something smaller that still fails. */
export async function shrinkChoices(
  failing: readonly Choice[],
  attempt: (choices: Choices) => Promise<boolean>,
): Promise<void> {
  let made = failing;
  for (const size of [32, 16, 8, 4, 2, 1, 12, 6, 5, 3, 2, 1]) {
    for (let at = made.length - 1; at >= 0; at--) {
      const zeros = made.slice(at, at + size).map((choice) => ({ ...choice, fraction: 0 }));
      for (const fewer of [
        made.toSpliced(at, size),
        made.toSpliced(at, size, ...zeros),
        made.toSpliced(at, size, ...zeros.slice(0, 1)),
      ]) {
        const choices = Choices.again(fewer);
        if (await attempt(choices)) {
          made = choices.made;
          break;
        }
      }
    }
  }
}
