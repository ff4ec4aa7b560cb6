/**
 * Finds a cycle among committed transactions that read lists and append to them. Each transaction appends its own
 * number, so a list tells the order of its writers, and the length that a reader saw tells whom it came after.
 */

export type ListTransaction = {
  readonly id: number;
  /** For each list that it has read or appended to, what was in it before. */
  readonly reads: readonly (readonly [list: string, writers: readonly number[]])[];
};

/** `lists`: as they are in the end. Returns for each transaction those that must come after it. */
function successorsOf(
  transactions: readonly ListTransaction[],
  lists: ReadonlyMap<string, readonly number[]>,
): Map<number, Set<number>> {
  const successors = new Map<number, Set<number>>();
  const precedes = (first: number | undefined, second: number | undefined): void => {
    if (first !== undefined && second !== undefined && first !== second) {
      successors.set(first, (successors.get(first) ?? new Set<number>()).add(second));
    }
  };
  for (const writers of lists.values()) {
    writers.forEach((writer, at) => void precedes(writers[at - 1], writer));
  }
  for (const { id, reads } of transactions) {
    for (const [list, seen] of reads) {
      precedes(seen.at(-1), id);
      precedes(id, lists.get(list)?.[seen.length]);
    }
  }
  return successors;
}

/** The transactions of one cycle, in their order. Undefined: there is a serial order. */
export function cycleIn(
  transactions: readonly ListTransaction[],
  lists: ReadonlyMap<string, readonly number[]>,
): number[] | undefined {
  const successors = successorsOf(transactions, lists);
  const finished = new Set<number>();
  for (const start of successors.keys()) {
    // A search in depth, without recursion, because a path may be as long as the history.
    const path = new Map([[start, successors.get(start)?.values()]]);
    for (const stack = [start]; stack.length > 0;) {
      const last = stack.at(-1) as number;
      const next = path.get(last)?.next().value;
      if (next === undefined) {
        finished.add(last);
        path.delete(stack.pop() as number);
      } else if (path.has(next)) {
        return stack.slice(stack.indexOf(next));
      } else if (!finished.has(next)) {
        path.set(next, successors.get(next)?.values());
        stack.push(next);
      }
    }
  }
  return undefined;
}
