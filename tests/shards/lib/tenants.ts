/** The same random statement for tenants on all shards. Either each is refused, or none. */
import { Random } from "@quorate/lab/random.ts";
import { BareSession } from "./bare-session.ts";
import { type Databases, describeRequest, firstDifference } from "./compare.ts";
import { randomRequestOf, simple } from "./random-requests.ts";
import { newTally } from "./tally.ts";

/** No other key of a statement is one of these. */
const candidates = Array.from({ length: 40 }, (_, at) => 100 + at);

async function oneOnEachShard(session: BareSession): Promise<number[]> {
  const byShard = new Map<string, number>();
  for (const key of candidates) {
    const { results } = await session.run(simple(`EXPLAIN (SHARDS) SELECT FROM customers WHERE k = ${key}`));
    byShard.set(/\bs\d+/.exec(results.flat().join(" "))?.[0] ?? "", key);
  }
  if (byShard.size < 2 || !byShard.has("s1")) {
    throw new Error(`there are tenants only on ${[...byShard.keys()]}`);
  }
  return [...byShard.values()];
}

export async function refusalsByTenant(
  databases: Databases,
  seed: number,
  statements: number,
): Promise<{ readonly differences: string[]; readonly refused: number }> {
  const rows = [
    `INSERT INTO customers VALUES ${candidates.map((k) => `(${k}, 5)`)}`,
    "INSERT INTO seats SELECT k, n FROM customers; INSERT INTO settings VALUES (1, 1); INSERT INTO countries VALUES (1, 1)",
  ];
  await firstDifference(databases, rows.map(simple), newTally());
  const session = await BareSession.open({ ...databases.sharded, options: "-c search_path=shop -c app.n=1" });
  const found = { differences: [] as string[], refused: 0 };
  try {
    const tenants = await oneOnEachShard(session);
    for (let at = 0; at < statements; at++) {
      const outcomes = new Map<boolean, string>();
      for (const tenant of tenants) {
        const request = randomRequestOf(Random.stream(seed, `tenants ${at}`), tenant);
        await session.run(simple("BEGIN"));
        const { error } = await session.run(request);
        await session.run(simple("ROLLBACK"));
        const isRefused =
          /^(0A000|QR011|QR012)$/.test(error?.code ?? "") || /quorate_here/.test(error?.message ?? "");
        outcomes.set(isRefused, `${describeRequest(request)}: ${error?.message ?? "ok"}`);
      }
      found.refused += Number(outcomes.has(true));
      found.differences.push(...(outcomes.size > 1 ? [[...outcomes.values()].join("\n")] : []));
    }
  } finally {
    session.close();
  }
  return found;
}
