/** What a watcher is sent, and when. */
import { poll } from "@quorate/common";
import { followerStatus } from "@quorate/lab/samples/statuses.ts";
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

test("a resting node tells of a new topology at once, to those that ask", async (t) => {
  const watchers = new Watchers(() => followerStatus("n2", "n1"));
  const over = new AbortController();
  t.teardown(() => over.abort());
  const sent: unknown[] = [];
  for (const withTopology of [true, false]) {
    const send = ({ topology }: NodeStatus) => sent.push([withTopology, topology]);
    watchers.add(
      { watcher: "test", intervalMs: 600_000, withTopology },
      { send, end() {}, signal: over.signal },
    );
  }
  watchers.publish();
  sent.length = 0;
  watchers.topology = () => "{}";
  watchers.publish();
  watchers.publish();
  t.same(sent, [[true, "{}"]]);
});

test("an idle node rests, but tells of changes and of growing ages at once", async (t) => {
  let status = followerStatus("n2", "n1");
  const watchers = new Watchers(() => status);
  const over = new AbortController();
  t.teardown(() => over.abort());
  const sent: NodeStatus[] = [];
  const subscription = { send: (each: NodeStatus) => sent.push(each), end: () => {}, signal: over.signal };
  watchers.add({ watcher: "test", intervalMs: 20, idleMs: 600_000 }, subscription);
  watchers.publish();
  await poll(() => sent.at(-1)?.restsMs === 600_000, { what: "a rest", timeoutMs: 60_000 });
  const tells = (change: Partial<NodeStatus>): boolean => {
    const before = sent.length;
    status = { ...status, ...change };
    watchers.publish();
    return sent.length > before;
  };
  t.notOk(tells({ seq: 99, controlAgeMs: 200 }), "usual ages");
  t.ok(tells({ waiting: 3 }), "a change");
  t.equal(sent.at(-1)?.restsMs, undefined, "which ends the rest");
  const calm = status;
  const receiver = calm.receiver && { ...calm.receiver, lastMessageAgeMs: 500 };
  for (const trouble of [{ controlAgeMs: 800 }, { diskStuckMs: 500 }, { receiver }]) {
    t.same([tells(trouble), tells(trouble), tells(calm), tells(calm)], [true, true, true, false]);
  }
});

test("a watcher of routes hears at once only of what moves clients", async (t) => {
  let status = followerStatus("n2", "n1");
  const watchers = new Watchers(() => status);
  const over = new AbortController();
  t.teardown(() => over.abort());
  const sent = { routes: 0, all: 0 };
  for (const watcher of ["routes", "all"] as const) {
    watchers.add(
      { watcher, intervalMs: 600_000, routesOnly: watcher === "routes" },
      { send: () => sent[watcher]++, end() {}, signal: over.signal },
    );
  }
  for (const change of [
    { appliedLsn: status.flushedLsn },
    { waiting: 3 },
    { state: "fenced" },
    { sleep: "suspended" },
  ] as const) {
    status = { ...status, ...change };
    watchers.publish();
  }
  t.same(sent, { routes: 3, all: 5 });
});

test("a suspended node rests long, but not while its Postgres still stops", async (t) => {
  for (const [postgres, restsMs] of [
    ["stopping", undefined],
    ["stopped", 30_000],
  ] as const) {
    const watchers = new Watchers(() => ({ ...followerStatus("n2", "n1"), sleep: "suspended", postgres }));
    const over = new AbortController();
    const sent: NodeStatus[] = [];
    watchers.add(
      { watcher: "test", intervalMs: 20, idleMs: 50 },
      { send: (each) => sent.push(each), end: () => {}, signal: over.signal },
    );
    t.equal((await poll(() => sent[1], { what: "a heartbeat", timeoutMs: 60_000 })).restsMs, restsMs);
    over.abort();
  }
});
