/** Programs that were written for release 0.2 use the sidecar's parts with that release's options and methods. */
import { ChildRunner, createLogger, poll } from "@quorate/common";
import { Rest, restMs } from "@quorate/sidecar/backup/rest.ts";
import { Membership } from "@quorate/sidecar/cluster/membership.ts";
import { JobKeeper } from "@quorate/sidecar/jobs/job-keeper.ts";
import { ShardRole } from "@quorate/sidecar/shards/shard-role.ts";
import { HeldSlots } from "@quorate/sidecar/slots/held-slots.ts";
import { Registry } from "prom-client";
import { test } from "tap";

const logger = createLogger({ name: "test", level: "silent" });
const keeper = { record: { version: 1, nodes: [], jobs: [] }, peers: [] };
const config = { dir: "/nonexistent", cluster: "c", node: { id: "n1" }, ports: {} };

test("JobKeeper takes a keeper, and end(true) leaves the controller running", async (t) => {
  const kills = t.capture(ChildRunner.prototype, "kill");
  const status = () => ({ state: "leader" });
  const jobs = new JobKeeper({
    config,
    keeper,
    status,
    isHeld: () => false,
    registry: new Registry(),
    logger,
  } as never);
  t.equal(jobs.busy, undefined);
  jobs.end(true);
  t.equal(kills().length, 0);
  jobs.end(false);
  t.equal(kills().length, 1);
});

test("Membership takes a keeper and a standing, and noticed() passes on a new record", async (t) => {
  const calls: string[] = [];
  const node = { takeEra: () => calls.push("era"), status: () => ({ ruleset: null }), logger };
  const standing = {
    get hold() {
      calls.push("hold");
      return "removed";
    },
  };
  const paths = { founding: "/nonexistent/founding" };
  const membership = new Membership({ config, paths, node, keeper, standing } as never);
  t.capture(membership.recovery, "look");
  membership.noticed();
  t.same(calls, ["era", "hold"]);
});

test("ShardRole.end() ends the service", async (t) => {
  const role = new ShardRole({ config, keeper, logger } as never);
  const closes = t.capture(role, "close");
  role.end();
  t.equal(closes().length, 1);
});

test("HeldSlots works without a start, and again after a rest", async (t) => {
  let polls = 0;
  const status = () => {
    polls++;
    return { postgres: "stopped" };
  };
  const held = new HeldSlots({ config, paths: {}, status, logger } as never);
  t.teardown(() => held.rest(true));
  await poll(() => polls > 0, { what: "the first poll", timeoutMs: 60_000 });
  held.rest(true);
  const before = polls;
  held.rest(false);
  await poll(() => polls > before, { what: "the next poll", timeoutMs: 60_000 });
  t.equal(held.names, undefined, "a stopped Postgres has no known slots");
});

test("Rest.wakes() takes and returns a boolean", async (t) => {
  const rest = new Rest();
  const report = { running: null, repository: {}, archive: null, alarms: [] };
  const wakes = (flushedLsn: bigint, workDue: boolean, nowMs: number): boolean =>
    rest.wakes({ state: "leader", flushedLsn } as never, report as never, workDue, nowMs);
  t.strictSame(
    [wakes(1n, false, 0), wakes(1n, false, restMs), wakes(1n, false, restMs + 1)],
    [true, true, false],
  );
  t.equal(wakes(1n, true, restMs + 2), true, "work is due");
  t.strictSame([wakes(1n, false, 3 * restMs), wakes(1n, false, 3 * restMs + 1)], [true, false]);
  t.equal(wakes(2n, false, 3 * restMs + 2), true, "WAL was written");
});
