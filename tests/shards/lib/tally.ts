/** What the fuzzer has compared. Tallies of separate runs can be added. */

/** How often it has happened, and the shortest statement. */
type Cases = Record<string, { count: number; example: string }>;

export type Tally = {
  /** Of the statements that both have answered or that were refused: by outcome, by kind, and by how they were sent. */
  readonly counts: Record<string, number>;
  /** By their messages. */
  readonly refusals: Cases;
  /** Answers that differed in a way that judge.ts allows. */
  readonly tolerated: Cases;
};

export const newTally = (): Tally => ({ counts: {}, refusals: {}, tolerated: {} });

export function count({ counts }: Tally, name: string, more = 1): void {
  counts[name] = (counts[name] ?? 0) + more;
}

export function note(cases: Cases, what: string, example: string, more = 1): void {
  const before = cases[what] ?? { count: 0, example };
  cases[what] = {
    count: before.count + more,
    example: example.length < before.example.length ? example : before.example,
  };
}

export function add(sum: Tally, tally: Tally): void {
  for (const [name, more] of Object.entries(tally.counts)) {
    count(sum, name, more);
  }
  for (const part of ["refusals", "tolerated"] as const) {
    for (const [what, each] of Object.entries(tally[part])) {
      note(sum[part], what, each.example, each.count);
    }
  }
}

export const statementsIn = ({ counts }: Tally): number =>
  (counts["succeeded"] ?? 0) + (counts["failed on both"] ?? 0) + (counts["refused"] ?? 0);

export function describeTally(tally: Tally): string {
  const listed = (verb: string, cases: Cases): string[] =>
    Object.entries(cases)
      .sort(([, one], [, other]) => other.count - one.count)
      .map(([what, each]) => `${each.count} ${verb}: ${what}. For example: ${each.example.trim()}`);
  return [
    `${statementsIn(tally)} statements`,
    ...Object.entries(tally.counts)
      .sort()
      .map(([name, number]) => `  ${name}: ${number}`),
    ...listed("refused", tally.refusals),
    ...listed("tolerated", tally.tolerated),
  ].join("\n");
}
