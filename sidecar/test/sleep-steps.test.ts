/** No shard stops unless all are ready to, and a shard that is awake wakes the others. */
import { poll } from "@quorate/common";
import type { NodeStatus } from "@quorate/proto";
import type { SleepStep } from "@quorate/proto/shards.ts";
import { test } from "tap";
import type { Shards } from "../src/shards/other-shards.ts";
import { ShardSleep } from "../src/shards/shard-sleep.ts";
import { pointIsOutdated, repeatWhilePointIsOutdated, suspendTogether } from "../src/sleep/steps.ts";

function party(failsAt?: SleepStep, failure = async () => ["no"]) {
  const steps: SleepStep[] = [];
  return { steps, take: async (step: SleepStep) => (steps.push(step) && step === failsAt ? failure() : []) };
}

test("a refusal or a failure at any step releases all parties", async (t) => {
  const willing = party();
  t.same(await suspendTogether([willing, party()]), []);
  t.equal(willing.steps.at(-1), "stop");
  for (const step of willing.steps.slice(0, -1)) {
    for (const other of [party(step), party(step, () => Promise.reject(new Error("no")))]) {
      const own = party();
      t.same(await suspendTogether([own, other]), ["no"]);
      t.same([own.steps.slice(-2), other.steps.slice(-2)], Array(2).fill([step, "release"]));
    }
  }
});

test("only a late commit makes a suspension try again, and not for longer than its caller waits", async (t) => {
  const outcome = async (attemptMs: number, ...results: string[][]) => {
    let count = 0;
    const attempt = async () => results[count++] ?? [pointIsOutdated];
    return [await repeatWhilePointIsOutdated(attempt, () => count * attemptMs), count];
  };
  t.same(await outcome(1_000, [pointIsOutdated], []), [[], 2]);
  t.same(await outcome(1_000, ["a session"]), [["a session"], 1]);
  t.same(await outcome(1_000), [[pointIsOutdated], 3]);
  t.same(await outcome(45_000), [[pointIsOutdated], 1]);
});

test("a leader wakes each other shard until that has answered, and again after a hold", async (t) => {
  const asked: string[] = [];
  const others = {
    all: () => [{ name: "s2" }, { name: "s3" }],
    ask: async ([shard]: [string]) => (asked.push(shard) === 2 ? Promise.reject(new Error("no leader")) : {}),
  };
  const sleep = new ShardSleep("s1", others as unknown as Shards);
  t.teardown(() => sleep.end());
  const leader = { state: "leader", promisedTerm: 2 } as NodeStatus;
  const until = (count: number) => poll(() => asked.length >= count, { what: "wakes", timeoutMs: 30_000 });
  sleep.noticed(leader);
  await until(3);
  sleep.noticed({ ...leader, sleep: "draining" });
  sleep.noticed(leader);
  await until(5);
  t.same(asked, ["s2", "s3", "s3", "s2", "s3"]);
});
