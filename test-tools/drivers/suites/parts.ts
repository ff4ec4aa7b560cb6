/** A large suite can run in parts. Each part is a random sample of it, and all parts of one seed are the whole suite. Pure. */
import { createHash } from "node:crypto";

export type Part = { readonly number: number; readonly count: number; readonly seed: string };

/** `text` is like "3/20". */
export function readPart(text = "1/1", seed = "1"): Part {
  const [number = 0, count = 0] = /^(\d+)\/(\d+)$/.exec(text)?.slice(1).map(Number) ?? [];
  if (number < 1 || number > count) {
    throw new Error(`"${text}" is no part: write 3/20 for the third of twenty parts`);
  }
  return { number, count, seed };
}

/** `name` is that of a file or of a test. */
export const isIn = ({ number, count, seed }: Part, name: string): boolean =>
  createHash("sha256").update(`${seed} ${name}`).digest().readUInt32BE() % count === number - 1;
