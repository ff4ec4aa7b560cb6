import { test } from "tap";
import { type Part, PartList, whileAwake } from "../src/part.ts";

function recorded(calls: string[], name: string, start?: Promise<void>): Part {
  const note = (call: string): void => void calls.push(`${name} ${call}`);
  return {
    start: () => {
      note("start");
      return start;
    },
    noticed: ({ kind }) => note(kind),
    follows: ({ host }) => note(`follows ${host}`),
    keepsAwake: () => (name === "b" ? "b works" : undefined),
    end: (reason) => note(reason),
  };
}

test("parts start in the order of their list, and each waits for the one before it", async (t) => {
  const calls: string[] = [];
  const slow = Promise.withResolvers<void>();
  const list = new PartList();
  list.add(recorded(calls, "a"), undefined, recorded(calls, "b", slow.promise), recorded(calls, "c"));
  const started = list.start({ subscribe: () => undefined });
  t.same(calls.splice(0), ["a start", "a started", "b start"], "without yielding in between");
  slow.resolve();
  await started;
  t.same(calls.splice(0), ["b started", "c start", "c started"]);

  list.noticed({ kind: "follows", leader: { host: "h", port: 1 } });
  t.same(calls.splice(0), ["a follows h", "b follows h", "c follows h"]);
  t.same(list.keepsAwake(), ["b works"]);
  await list.end("restart");
  t.same(calls, ["a restart", "b restart", "c restart"]);
});

test("a monitor runs only while the node is awake, and a wake after the end doesn't start it", async (t) => {
  const calls: string[] = [];
  const listeners: ((isSuspended: boolean) => void)[] = [];
  const list = new PartList();
  list.add(whileAwake({ start: () => calls.push("start"), stop: () => void calls.push("stop") }));
  await list.start({ subscribe: (listener) => listeners.push(listener) });
  listeners[0]?.(false);
  listeners[0]?.(true);
  await list.end("stop");
  listeners[0]?.(false);
  t.same(calls, ["start", "stop", "stop"]);
});

for (const reason of ["stop", "restart", "abandon", "retire"] as const) {
  // The gateway of a retired node is still needed.
  const starts = reason === "retire";
  test(`after "${reason}" during the start, the remaining parts ${starts ? "start" : "don't start"}`, async (t) => {
    const calls: string[] = [];
    const slow = Promise.withResolvers<void>();
    const list = new PartList();
    list.add(recorded(calls, "a", slow.promise), recorded(calls, "b"));
    const started = list.start({ subscribe: () => undefined });
    await list.end(reason);
    slow.resolve();
    await started;
    t.equal(calls.includes("b start"), starts);
  });
}
