/**
 * From which node the candidate fetches. A node may answer its sidecar and yet be unable to serve a fetch, which needs
 * a new connection to its Postgres. Such a source is left out if the other nodes suffice. They are then judged as if it
 * had not answered, so safety doesn't depend on anything here.
 */

import { whyUnable } from "./checks.ts";
import { lowest } from "./fitness.ts";
import { type JudgeInput, judge, type Report, type Verdict } from "./recruitment.ts";
import { comparePositions, type NodeId } from "./types.ts";

type Valid = Verdict & { readonly ok: true };

/** How often a fetch from each node has failed lately. */
export type FailedFetches = ReadonlyMap<NodeId, number>;

/** A fetch that the next attempt can do without gets less time than others. */
export const avoidableFetchTimeoutMs = 5_000;

const needsFetch = ({ candidate, newest }: Valid): boolean =>
  comparePositions(candidate.position, newest.position) < 0;

/** Like judge(), but `newest` is the source that is least likely to fail. */
export function judgeWithSources(input: JudgeInput, failed: FailedFetches): Verdict {
  const doubt = (report: Report): number =>
    (failed.get(report.node) ?? 0) + Number(whyUnable(report, "serve") !== undefined);
  const first = judge(input);
  if (!first.ok || !needsFetch(first) || doubt(first.newest) === 0) {
    return first;
  }
  // I5: logs that end at the same position are the same.
  const copies = [...input.reports.values()].filter(
    ({ position }) => comparePositions(position, first.newest.position) === 0,
  );
  const [source = first.newest] = lowest(copies, doubt);
  const withCopy = { ...first, newest: source };
  if (doubt(source) === 0) {
    return withCopy;
  }
  const reports = new Map([...input.reports].filter(([id]) => id !== source.node));
  const without = judgeWithSources({ ...input, reports }, failed);
  const isBetter = without.ok && (!needsFetch(without) || doubt(without.newest) < doubt(source));
  return isBetter ? { ...without, passedOver: `${source.node} may be unable to serve a fetch` } : withCopy;
}

/** Whether the next attempt could do without this source, or with another one that hasn't failed yet. */
export function isAvoidable(input: JudgeInput, failed: FailedFetches, source: NodeId): boolean {
  if (failed.has(source)) {
    return false;
  }
  const next = judgeWithSources(input, new Map(failed).set(source, 1));
  return next.ok && (!needsFetch(next) || !(next.newest.node === source || failed.has(next.newest.node)));
}
