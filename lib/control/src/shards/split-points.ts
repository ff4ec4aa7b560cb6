/** quorate reshard split --by size | load: measures the shard, and chooses where its range is cut. */

import { percent, type Reshard, wholeSpanOf } from "@quorate/sharding/ranges.ts";
import { cutsByWeight, heaviestKey, sumOf } from "@quorate/sharding/weights.ts";
import type { Shard } from "../deployment/deployment.ts";
import { openShard } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { layoutsAt } from "./layout.ts";
import { leaderOf } from "./points.ts";
import { Sessions } from "./sessions.ts";
import { weighLoad, weighSize } from "./weigh.ts";

const watchMs = 5_000;

/** Returns undefined if the shard has no range in that database, which the caller refuses. */
export async function splitPoints(
  home: Shard,
  database: string,
  { shard, into }: Extract<Reshard, { action: "split" }>,
  by: "size" | "load",
): Promise<number[] | undefined> {
  const layout = (await layoutsAt((await leaderOf(home))[1])).find((each) => each.database === database);
  const span = layout && wholeSpanOf(layout.ranges, shard);
  if (span === undefined) {
    return undefined;
  }
  await using sessions = new Sessions();
  const [, leader] = await leaderOf(await openShard(home, shard));
  const client = await sessions.open(leader, database, "-c statement_timeout=60s");
  const { keys } = await (by === "size" ? weighSize(client) : weighLoad(client, watchMs));
  const cuts = cutsByWeight(span, keys, into.length);
  if (cuts === undefined) {
    throw cliErrors.error(
      "refused",
      `a sample of the ${by} of ${shard} has too few keys for ${into.length} parts: leave out --by to split its range evenly`,
    );
  }
  const shares = into.map((name, at) => {
    const own = keys.filter(
      ({ hash }) => (cuts[at - 1] ?? span.low) <= hash && hash < (cuts[at] ?? span.high),
    );
    return `${name} gets ${percent(sumOf(own) / sumOf(keys))}`;
  });
  say(`Of the measured ${by} of ${shard}, ${shares.join(", ")}.`);
  const share = heaviestKey(keys)?.share ?? 0;
  if (share > 1 / into.length) {
    warn(
      `One key has ${percent(share)} of that ${by}. "quorate shard list" names it, and "quorate reshard isolate" gives it a shard of its own.`,
    );
  }
  return cuts;
}
