/** Rounds of random requests, until enough statements have run or enough differences are found. */
import { Random } from "@quorate/lab/random.ts";
import { type Databases, describeRequest, firstDifference, newTally, shrink, type Tally } from "./compare.ts";
import { randomRequests } from "./random-requests.ts";

const statementsPerRound = 200;
const mostDifferences = 3;

export type Rounds = {
  readonly firstSeed: number;
  readonly statements: number;
  readonly shrinkTries: number;
};

/** Each difference comes with its seed, and with the few requests that are enough to show it. */
export async function fuzz(
  databases: Databases,
  rounds: Rounds,
): Promise<{ differences: string[]; tally: Tally }> {
  const [differences, tally] = [[] as string[], newTally()];
  const end = rounds.firstSeed + rounds.statements / statementsPerRound;
  for (let seed = rounds.firstSeed; seed < end && differences.length < mostDifferences; seed++) {
    const requests = randomRequests(Random.stream(seed, "requests"), statementsPerRound);
    const first = await firstDifference(databases, requests, tally);
    if (first !== undefined) {
      const sent = requests.slice(0, requests.indexOf(first.request) + 1 || undefined);
      const fewest = await shrink(databases, sent, rounds.shrinkTries);
      const again =
        fewest.length < sent.length ? await firstDifference(databases, fewest, newTally()) : first;
      const { request, sharded, plain } = again ?? first;
      const lines = [
        `seed ${seed}${again === undefined ? ", which doesn't repeat it" : ""}`,
        ...fewest.map((each) => `  ${describeRequest(each)}`),
        `differs at ${describeRequest(request)}`,
        `  sharded: ${JSON.stringify(sharded)}`,
        `  plain:   ${JSON.stringify(plain)}`,
      ];
      differences.push(lines.join("\n"));
    }
  }
  return { differences, tally };
}

export function describeTally({ succeeded, failed, refusals }: Tally): string {
  const lines = [...refusals]
    .sort(([, one], [, other]) => other.count - one.count)
    .map(([message, { count, example }]) => `${count} refused: ${message}. For example: ${example.trim()}`);
  return [`${succeeded} statements succeeded, and ${failed} failed on both`, ...lines].join("\n");
}
