/** Rounds of random requests, until enough statements are compared or enough differences are found. */
import { Random } from "@quorate/lab/random.ts";
import { type Databases, describeRequest, firstDifference, shrink } from "./compare.ts";
import { randomRequests } from "./random-requests.ts";
import { newTally, statementsIn, type Tally } from "./tally.ts";

export const statementsPerRound = 400;

export type Rounds = {
  readonly firstSeed: number;
  /** Those that are skipped after an error don't count. */
  readonly statements: number;
  readonly shrinkTries: number;
  /** Default 3. */
  readonly mostDifferences?: number;
  /** No further round begins. */
  readonly signal?: AbortSignal;
  readonly found?: (difference: string) => void;
};

/** The seeds from `firstSeed` up to, but not including, `nextSeed`. */
export type Batch = {
  readonly firstSeed: number;
  readonly nextSeed: number;
  readonly differences: readonly string[];
  readonly tally: Tally;
};

/** Each difference comes with its seed, and with the few requests that are enough to show it. */
export async function fuzz(
  databases: Databases,
  { firstSeed, statements, shrinkTries, mostDifferences = 3, found, signal }: Rounds,
): Promise<Batch> {
  const [differences, tally] = [[] as string[], newTally()];
  let seed = firstSeed;
  for (
    ;
    statementsIn(tally) < statements && differences.length < mostDifferences && !signal?.aborted;
    seed++
  ) {
    const requests = randomRequests(Random.stream(seed, "requests"), statementsPerRound);
    const first = await firstDifference(databases, requests, tally);
    if (first !== undefined) {
      const sent = requests.slice(0, (first.at ?? requests.length) + 1);
      const fewest = await shrink(databases, sent, shrinkTries);
      const again =
        fewest.length < sent.length ? await firstDifference(databases, fewest, newTally()) : first;
      const { request, sharded, plain } = again ?? first;
      const lines = [
        `seed ${seed}${again === undefined ? ", which doesn't repeat it" : ""}`,
        ...fewest.slice(-40).map((each) => `  ${describeRequest(each)}`),
        `differs at ${describeRequest(request)}`,
        `  sharded: ${JSON.stringify(sharded)}`,
        `  plain:   ${JSON.stringify(plain)}`,
      ];
      differences.push(lines.join("\n"));
      found?.(lines.join("\n"));
    }
  }
  return { firstSeed, nextSeed: seed, differences, tally };
}
