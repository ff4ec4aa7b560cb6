/** What a watcher is sent, and when. */
import type { NodeStatus } from "@quorate/proto";
import { test } from "tap";
import { Watchers } from "../src/watchers.ts";

test("the interval counts from the last status that was sent", async (t) => {
  const intervalMs = 200;
  const watchers = new Watchers(() => ({}) as NodeStatus);
  const over = new AbortController();
  t.teardown(() => over.abort());
  const sentAtMs: number[] = [];
  await new Promise<void>((resolve) => {
    const send = (): void => {
      if (sentAtMs.push(performance.now()) === 3) {
        resolve();
      }
    };
    watchers.add({ watcher: "test", intervalMs }, { send, end: resolve, signal: over.signal });
    // No timer fires meanwhile, so the change comes just before the interval is over, or later.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, intervalMs - 10);
    const changedAtMs = performance.now();
    watchers.publish();
    sentAtMs[1] = changedAtMs;
  });
  const [, change = 0, heartbeat = 0] = sentAtMs;
  t.ok(heartbeat - change > intervalMs - 10, `${heartbeat - change} ms after the change`);
});
