// needs: time
import assert from "node:assert";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import * as fc from "fast-check";
import t from "tap";
import { conditions, World } from "./world.ts";

const directory = path.join(import.meta.dirname, "../testdata");

function played(scenario: string): string {
  const world = new World();
  const given = scenario.split("\n").filter((line) => /^[#>] /.test(line));
  return given
    .flatMap((line) => [line, ...(line.startsWith(">") ? world.happen(line.slice(2)) : [])])
    .join("\n");
}

for (const name of readdirSync(directory)) {
  t.test(name, async (t) => {
    const scenarios = readFileSync(path.join(directory, name), "utf8").trim().split("\n\n");
    for (const scenario of scenarios) {
      t.equal(played(scenario), scenario, scenario.split("\n")[0]?.slice(2) ?? "");
    }
    if (process.env["QUORATE_REWRITE"]) {
      writeFileSync(path.join(directory, name), `${scenarios.map(played).join("\n\n")}\n`);
    }
  });
}

const change = fc.oneof(
  fc.record({ nodes: fc.integer({ min: 1, max: 5 }) }),
  fc.record({ observers: fc.nat(2) }),
  fc.record({ delayedObservers: fc.record({ count: fc.nat(2), delaySeconds: fc.constantFrom(60, 3_600) }) }),
  fc.record({ leader: fc.record({ priorities: fc.constantFrom({}, { a: 1 }, { b: 2, n1: -1 }) }) }),
  fc.record({ image: fc.constantFrom("one", "two", "broken") }),
  fc.record({ zones: fc.shuffledSubarray(["a", "b", "c", "d"], { minLength: 1 }) }),
  fc.record({ storage: fc.record({ size: fc.constant("1Gi"), className: fc.constantFrom("fast", "slow") }) }),
);
const fault = fc.tuple(
  fc.nat(),
  fc.constantFrom(...(Object.keys(conditions) as (keyof typeof conditions)[])),
);

t.test(
  "random faults and changes between any two steps do no harm, and end in the cluster of the spec",
  async (t) => {
    const histories = fc.array(fc.tuple(fc.oneof(change, fault, fc.constant("sleep" as const)), fc.nat(8)), {
      maxLength: 25,
      size: "max",
    });
    const property = fc.property(histories, (history) => {
      const world = new World();
      const all = () =>
        world.roster.shards.flatMap((shard) => shard.nodes).filter(({ stage }) => stage !== "gone");
      const nodes = () => all().filter(({ observer }) => observer !== true);
      for (const [event, steps] of history) {
        if (event === "sleep") {
          world.isSuspended = world.roster.isOpen;
        } else if (Array.isArray(event)) {
          world.conditions.set(all()[event[0] % all().length]?.id ?? "", event[1]);
        } else {
          world.change(event);
        }
        world.play(steps);
      }
      world.conditions.clear();
      world.change({ image: "last" });
      world.play();
      world.play();
      assert.deepEqual(world.play(), []);
      const { spec, zones } = world.roster;
      assert.equal(world.cohorts.get("shop")?.ruleset.cohort.length, spec.nodes);
      assert.equal(
        nodes().filter(({ className }) => className === spec.storage.className).length,
        spec.nodes,
      );
      assert.equal(
        all().length - nodes().length,
        (spec.observers ?? 0) + (spec.delayedObservers?.count ?? 0),
      );
      assert.deepEqual(
        all().flatMap(({ delaySeconds }) => delaySeconds ?? []),
        Array.from({ length: spec.delayedObservers?.count ?? 0 }, () => spec.delayedObservers?.delaySeconds),
      );
      const counts = zones.map((zone) => nodes().filter((node) => node.zone === zone).length);
      assert.equal(
        counts.reduce((sum, each) => sum + each),
        spec.nodes,
      );
      assert(Math.max(...counts) <= Math.ceil(spec.nodes / zones.length));
    });
    await t.resolves(fc.assert(property, { numRuns: Number(process.env["QUORATE_RUNS"] ?? 150) }));
  },
);
