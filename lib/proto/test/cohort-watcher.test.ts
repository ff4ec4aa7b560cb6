import { mock } from "node:test";
import { poll } from "@quorate/common";
import { absentStatus, followerStatus, leaderStatus, member } from "@quorate/lab/samples/statuses.ts";
import t, { type Test } from "tap";
import { type CohortEvent, CohortWatcher, isForeign } from "../src/coordination/cohort-watcher.ts";
import type { SidecarClient, WatchHandlers } from "../src/index.ts";

t.test("a node whose data is another cluster's is told by what most nodes hold", async (test) => {
  const [ours, theirs, none] = ["1", "2", null].map((systemIdentifier) => ({ systemIdentifier }));
  if (ours === undefined || theirs === undefined || none === undefined) {
    throw new Error("three");
  }
  test.equal(isForeign(theirs, [ours, ours]), true);
  test.equal(isForeign(ours, [ours, theirs]), false);
  test.equal(isForeign(theirs, [ours]), false, "nobody can tell");
  test.equal(isForeign(theirs, [none, none]), false);
  test.equal(isForeign(none, [ours, ours]), false, "an empty node is anybody's");
});

function watching(test: Test, reopenMs?: number) {
  const streams = new Map<string, WatchHandlers>();
  const events: CohortEvent[] = [];
  const connect = (address: string): SidecarClient =>
    ({
      address,
      watch: (_: unknown, handlers: WatchHandlers) => {
        streams.set(address, handlers);
        return () => undefined;
      },
      close: () => undefined,
    }) as unknown as SidecarClient;
  const watcher = new CohortWatcher({
    watcher: "o1",
    nowMs: () => 5,
    onEvent: (event) => events.push(event),
    reopenMs,
    connect,
  });
  test.teardown(() => watcher.close());
  return { watcher, streams, events };
}

t.test("nothing is heard of a foreign node, and nobody talks to it", async (test) => {
  const { watcher, streams, events } = watching(test);
  for (const id of ["n1", "n2", "n3"]) {
    watcher.add(`${id}:1`, id);
  }
  const ours = { systemIdentifier: "1" };
  streams.get("n1:1")?.status(leaderStatus("n1", ours));
  streams.get("n2:1")?.status(followerStatus("n2", "n1", ours));
  streams.get("n3:1")?.status(leaderStatus("n3", { systemIdentifier: "2" }));
  const last = events.at(-1);
  test.match(last, { kind: "unreachable", end: { message: /^wrong_cluster: n3 at n3:1 holds the data/ } });
  test.match(watcher.view("n3"), undefined);
  test.equal(watcher.client("n3"), undefined);
  test.ok(watcher.client("n2"));
  const before = events.length;
  streams.get("n3:1")?.status(leaderStatus("n3", { systemIdentifier: "2" }));
  test.equal(events.length, before, "it is said once");
  streams.get("n3:1")?.status({ ...absentStatus("n3"), systemIdentifier: null });
  test.ok(watcher.client("n3"), "its data is gone: it may become ours");
});

t.test("a foreign node that is heard first doesn't bring its whole cluster along", async (test) => {
  const { watcher, streams } = watching(test);
  for (const address of ["ours1", "ours2", "reused"]) {
    watcher.add(address);
  }
  const theirs = { systemIdentifier: "2" };
  const say = (): void => {
    streams.get("reused")?.status(followerStatus("n3", "n1", theirs));
    for (const id of ["n1", "n2"]) {
      streams.get(`theirs-${id}`)?.status(leaderStatus(id, theirs));
    }
    streams.get("ours1")?.status(leaderStatus("n1", { systemIdentifier: "1" }));
    streams.get("ours2")?.status(followerStatus("n2", "n1", { systemIdentifier: "1" }));
  };
  streams.get("reused")?.status(followerStatus("n3", "n1", theirs));
  for (const id of ["n1", "n2"]) {
    watcher.add(`theirs-${id}`, id); // as its ruleset says
  }
  say();
  say();
  test.equal(watcher.client("n1")?.address, "ours1");
  test.equal(watcher.client("n2")?.address, "ours2");
  test.equal(watcher.client("n3"), undefined);
});

const refused = { reason: "refused", message: "" } as const;

function withClock(test: Test, reopenMs?: number) {
  mock.timers.enable({ apis: ["setTimeout"] });
  const { watcher, streams } = watching(test, reopenMs);
  /** How many attempts fail in that time. */
  const refuse = (addresses: readonly string[], ms: number): number => {
    let attempts = 0;
    for (let left = ms; left > 0; left -= 10) {
      mock.timers.tick(10);
      for (const address of addresses) {
        streams.get(address)?.end(refused);
        attempts += Number(streams.delete(address));
      }
    }
    return attempts;
  };
  const end = (): void => {
    watcher.close();
    mock.timers.reset();
  };
  return { watcher, streams, refuse, [Symbol.dispose]: end };
}

t.test("a suspended cluster's missing node is rarely tried, but at once when it is needed", async (test) => {
  using world = withClock(test);
  const { watcher, streams, refuse } = world;
  const say = (sleep: "suspended" | "waking") => streams.get("n1")?.status({ ...absentStatus("n1"), sleep });
  watcher.add("n1");
  watcher.add("n2");
  say("suspended");
  test.ok(refuse(["n2"], 60_000) < 10);
  say("waking");
  test.ok(streams.has("n2"), "the cluster wakes");
  test.ok(refuse(["n2"], 60_000) > 100, "control");
  say("suspended");
  refuse(["n2"], 1_000);
  streams.get("n1")?.end(refused);
  test.ok(streams.has("n2"), "no other node is heard");
});

t.test("a watcher that waits for a node to start doesn't back off", async (test) => {
  const attemptsWith = (reopenMs?: number): number => {
    using world = withClock(test, reopenMs);
    world.watcher.add("n2");
    world.refuse(["n2"], 5_000);
    return world.refuse(["n2"], 10_000);
  };
  test.equal(attemptsWith(100), 100);
  test.equal(attemptsWith(), 20, "control");
});

t.test("a process that has lost 500 nodes tries 50 in a second", async (test) => {
  using world = withClock(test);
  const addresses = Array.from({ length: 500 }, (_, at) => `n${at}`);
  for (const address of addresses) {
    world.watcher.add(address);
  }
  world.refuse(addresses, 10_000);
  test.equal(Math.round(world.refuse(addresses, 10_000) / 100), 5);
});

t.test(
  "when a follower misses its leader, resting nodes are asked, and a silent one is lost",
  async (test) => {
    const streams = new Map<string, WatchHandlers>();
    const asked: string[] = [];
    const connect = (address: string): SidecarClient =>
      ({
        watch: (_: unknown, handlers: WatchHandlers) => {
          streams.set(address, handlers);
          return () => handlers.end({ reason: "cancelled", message: "" });
        },
        getStatus: () => {
          asked.push(address);
          return address === "n1:1" ? new Promise(() => undefined) : Promise.resolve();
        },
        close: () => undefined,
      }) as unknown as SidecarClient;
    const watcher = new CohortWatcher({
      watcher: "o1",
      nowMs: () => 5,
      onEvent() {},
      silenceMs: 20,
      connect,
    });
    test.teardown(() => watcher.close());
    for (const status of [leaderStatus("n1"), followerStatus("n2", "n1"), followerStatus("n3", "n1")]) {
      watcher.add(`${status.node}:1`);
      streams.get(`${status.node}:1`)?.status({ ...status, restsMs: 3_000 });
    }
    test.same(asked, [], "nobody is asked while all is well");
    const n2 = followerStatus("n2", "n1");
    for (const lastMessageAgeMs of [400, 500]) {
      streams.get("n2:1")?.status({ ...n2, receiver: n2.receiver && { ...n2.receiver, lastMessageAgeMs } });
    }
    await poll(() => watcher.view("n1")?.reachable === false, { what: "the loss of n1", timeoutMs: 60_000 });
    test.same(asked, ["n1:1", "n3:1", "n3:1"], "the loss is a further sign of trouble");
    test.equal(watcher.view("n1")?.lastEnd?.reason, "timeout");
    test.equal(watcher.view("n3")?.reachable, true);
  },
);

t.test("each further sign of trouble has the resting nodes asked again", async (test) => {
  const streams = new Map<string, WatchHandlers>();
  let asked = 0;
  const connect = (address: string): SidecarClient =>
    ({
      watch: (_: unknown, handlers: WatchHandlers) => {
        streams.set(address, handlers);
        return () => undefined;
      },
      getStatus: async () => {
        asked += Number(address === "n4:1");
      },
      close: () => undefined,
    }) as unknown as SidecarClient;
  const watcher = new CohortWatcher({ watcher: "o1", nowMs: () => 5, onEvent() {}, connect });
  test.teardown(() => watcher.close());
  for (const status of [leaderStatus("n1"), followerStatus("n2", "n1"), followerStatus("n4", "n1")]) {
    watcher.add(`${status.node}:1`);
    streams.get(`${status.node}:1`)?.status({ ...status, restsMs: 3_000 });
  }
  const leaderMisses = (...nodes: string[]) => {
    const followers = nodes.map((node) => ({ ...member(node), replyAgeMs: 500 }));
    streams.get("n1:1")?.status(leaderStatus("n1", { followers }));
  };
  const steps: [string, () => void, number][] = [
    ["the leader misses a member", () => leaderMisses("n3"), 1],
    ["it still misses the same one", () => leaderMisses("n3"), 1],
    ["it misses another one, too", () => leaderMisses("n3", "n5"), 2],
    [
      "a follower's stream ends",
      () => streams.get("n2:1")?.status(followerStatus("n2", "n1", { receiver: null })),
      3,
    ],
    ["a watch ends", () => streams.get("n2:1")?.end({ reason: "timeout", message: "" }), 4],
  ];
  for (const [what, step, expected] of steps) {
    step();
    await new Promise(setImmediate);
    test.equal(asked, expected, what);
  }
});
