/** Finds what an earlier release answered as one server does, and a later one doesn't. */
import { classOf } from "../regression/classes.ts";
import type { Recording, Difference as Statement } from "../regression/recorder.ts";
import { shown } from "../suites/answers.ts";
import { type Databases, type Difference, describeRequest, firstDifference } from "./compare.ts";
import type { Request } from "./random-requests.ts";
import { newTally } from "./tally.ts";

/** What one release has made of a round of random requests. */
export type Round = {
  /** The messages of the documented refusals, by the position of their request. */
  readonly refusals: ReadonlyMap<number, string>;
  /** No later request was sent. */
  readonly difference: Difference | undefined;
};

export async function runRound(databases: Databases, requests: readonly Request[]): Promise<Round> {
  const [tally, refusals] = [newTally(), new Map<number, string>()];
  const difference = await firstDifference(databases, requests, tally, (at) => {
    for (const message of Object.keys(tally.refusals)) {
      refusals.set(at, message);
      delete tally.refusals[message];
    }
  });
  return { refusals, difference };
}

export function lostInRound(requests: readonly Request[], earlier: Round, later: Round): string[] {
  const placeOf = ({ difference }: Round): number =>
    difference === undefined ? Number.POSITIVE_INFINITY : (difference.at ?? requests.length);
  // After a request that only the earlier release has refused, the two have different rows and transactions.
  const parting = Math.min(
    placeOf(earlier),
    ...[...earlier.refusals.keys()].filter((at) => !later.refusals.has(at)),
  );
  const lost = [...later.refusals]
    .filter(([at]) => at < parting && !earlier.refusals.has(at))
    .map(([at, message]) => `${describeRequest(requests[at] as Request)}\nis refused: ${message}`);
  if (
    later.difference !== undefined &&
    placeOf(later) < placeOf(earlier) &&
    !earlier.refusals.has(placeOf(later))
  ) {
    const { request, sharded, plain } = later.difference;
    lost.push(
      `${describeRequest(request)}\nshards: ${JSON.stringify(sharded)}\nplain:  ${JSON.stringify(plain)}`,
    );
  }
  return lost;
}

/** One server may also give another plan, other ids, or another order where SQL promises none. */
const isAsOneServer = (file: string, statement: Statement): boolean =>
  !["refusal", "documented", undefined].includes(classOf(file, statement)?.[0]);

export function lostInFile(earlier: Recording, later: Recording): string[] {
  const { file } = later;
  const wasAnswered = ({ line, plain }: Statement): boolean => {
    const before = earlier.differences.filter((each) => each.line === line);
    // If the plain server has failed in only one of the runs, an earlier statement has left it in another state.
    return (
      before.every((each) => isAsOneServer(file, each)) &&
      (before[0]?.plain.error?.code ?? earlier.sameErrors[line]) === plain.error?.code
    );
  };
  const sharded = ({ places }: Recording): number => places.filter((place) => place === "sharded").length;
  return [
    ...(later.broken === undefined ? [] : [later.broken]),
    ...(sharded(later) < sharded(earlier) ? [`fewer tables can be sharded: ${later.places.join("; ")}`] : []),
    ...later.differences
      .filter((statement) => !isAsOneServer(file, statement) && wasAnswered(statement))
      .map(
        ({ line, sql, sharded, plain }) =>
          `line ${line}: ${sql}\nshards: ${shown(sharded, plain)}\nplain:  ${shown(plain, sharded)}`,
      ),
  ];
}
