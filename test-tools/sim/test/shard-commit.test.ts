/** The distributed commit and its resolver under random faults. QUORATE_SEEDS says how many commits. */
import { nameOf, parseName } from "@quorate/sharding";
import t from "tap";
import { bugs, type Core, core } from "../src/shards/bugs.ts";
import { runCommit } from "../src/shards/commit-run.ts";

const seeds = Number(process.env["QUORATE_SEEDS"] ?? 5_000);

function firstViolation(tried: Core, count: number, told: Record<string, number> = {}): string | undefined {
  for (let seed = 1; seed <= count; seed++) {
    const result = runCommit(tried, seed);
    if (result.violations.length > 0) {
      return `seed ${seed}: ${result.violations[0]}`;
    }
    told[result.told ?? "nothing"] = (told[result.told ?? "nothing"] ?? 0) + 1;
  }
  return undefined;
}

t.test("a transaction commits everywhere or nowhere", async (test) => {
  const told = {};
  test.equal(firstViolation(core, seeds, told), undefined);
  test.same(
    Object.keys(told).sort(),
    ["committed", "nothing", "rolled back", "unknown"],
    JSON.stringify(told),
  );
});

t.test("each seeded bug is found", async (test) => {
  for (const [name, bug] of Object.entries(bugs)) {
    const found = firstViolation({ ...core, ...bug }, 50_000);
    test.ok(found, `${name}: ${found}`);
  }
});

t.test("a prepared transaction's name has all that resolves it", async (test) => {
  const longest = {
    id: "f".repeat(32),
    begunMs: 10 ** 15 - 1,
    decider: "9".repeat(20),
    participant: "8".repeat(20),
  };
  test.same(parseName(nameOf(longest)), longest);
  test.ok(nameOf(longest).length < 200, "PostgreSQL takes it");
  test.equal(parseName("quorate:mine"), undefined);
});
