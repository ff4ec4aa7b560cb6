import { test } from "tap";
import { poll } from "../src/waiting.ts";

test("a wait with a progress outlasts its timeout while that grows", async (t) => {
  const wait = (progress: (looks: number) => number): Promise<boolean> => {
    let looks = 0;
    const options = { what: "it", timeoutMs: 5, intervalMs: 5, progress: () => progress(looks) };
    return poll(() => ++looks === 20, options);
  };
  t.ok(await wait((looks) => looks));
  await t.rejects(
    wait(() => 1),
    { code: "timed_out" },
  );
  await t.rejects(
    wait((looks) => looks % 2),
    { code: "timed_out" },
    "work that begins again doesn't advance",
  );
});
