/** What `npx node tests/shards/suites/judge.ts` needs to know of a suite. */
import type { Options, Trio } from "./trio.ts";

export type Given = {
  /** A directory with checkouts. */
  readonly sources: string;
  /** PostgreSQL's `src/test/regress`, built. */
  readonly regress: string;
  /** Of sqllogictest's queries, each so manieth runs. */
  readonly every: number;
  /** Of a file of sqllogictest, at most so many records run. */
  readonly most: number;
};

export interface Suite extends Omit<Options, "isPulled"> {
  readonly title: string;
  readonly needsSuperuser?: boolean;
  /** In the order in which they run. `wanted`: only these, and what they need; empty: all. */
  files(given: Given, wanted: readonly string[]): string[];
  run(trio: Trio, file: string, given: Given): Promise<void>;
}

/** The files of a schedule for pg_regress. */
export const scheduled = (text: string): string[] =>
  [...text.matchAll(/^test:(.*)/gm)].flatMap(([, names = ""]) => names.trim().split(/\s+/));
