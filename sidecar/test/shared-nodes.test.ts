import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { promisify } from "node:util";
import { createLogger, poll } from "@quorate/common";
import { hostPaths } from "@quorate/config/host-config.ts";
import { coordinatorId, term } from "@quorate/consensus";
import t from "tap";
import type { ProcessHost } from "../src/process-host.ts";
import { PromiseStore } from "../src/promise-store.ts";
import { urgentFirst } from "../src/shared/served.ts";
import { SharedNodes } from "../src/shared/shared-nodes.ts";
import { maxTurnMs, WakeTurns } from "../src/shared/wake-turns.ts";
import { NodeSleep } from "../src/sleep/node-sleep.ts";

const log = createLogger({ name: "test", level: "silent" });
const until = (what: string, probe: () => boolean) => poll(probe, { what, timeoutMs: 20_000 });

t.test("an uncaught exception or rejection ends only its own node, which begins again", async (test) => {
  const program = `
    import { blameNode, SharedNodes } from "${import.meta.resolve("../src/shared/shared-nodes.ts")}";
    const starts = { thrown: 0, rejected: 0, well: 0, nobody: 0 };
    const fail = () => { throw new Error("a bug"); };
    const bugs = { thrown: fail, rejected: async () => fail(), well() {} };
    process.on("uncaughtException", (error) => blameNode(error) || starts.nobody++);
    process.on("exit", () => console.log(JSON.stringify(starts)));
    const serve = async (name) => starts[name]++ === 0 && setTimeout(bugs[name]);
    new SharedNodes(serve, { child: () => ({ error() {} }) }).want(Object.keys(bugs));
    setTimeout(fail);`;
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program]);
  test.same(JSON.parse(stdout), { thrown: 2, rejected: 2, well: 1, nobody: 1 });
});

t.test("a node stays locked until it has released everything, and holds up no other", async (test) => {
  const seen: string[] = [];
  const homes = new Map<string, ProcessHost>();
  const disk = Promise.withResolvers<void>();
  const nodes = new SharedNodes(async (name, home) => {
    seen.push(`start ${name}`);
    homes.set(name, home);
    home.atEnd(() => seen.push(`unlock ${name}`));
    home.atEnd(() => name === "slow" && disk.promise);
    home.serves(() => home.exit(0), log);
  }, log);
  nodes.want(["slow", "quick"]);
  for (const home of homes.values()) {
    home.exit(1);
  }
  await until("the quick one", () => seen.length >= 4);
  test.same(seen.splice(0), ["start slow", "start quick", "unlock quick", "start quick"]);
  disk.resolve();
  await until("the slow one", () => seen.length >= 2);
  test.same(seen, ["unlock slow", "start slow"]);
  await nodes.stop("SIGTERM");
});

t.test("I4: a node's last stay can't lower the promise of its next one", async (test) => {
  const dir = mkdtempSync(path.join(tmpdir(), "promises-"));
  test.teardown(() => rmSync(dir, { recursive: true }));
  const promise = (number: number) => ({ term: term(number), coordinator: coordinatorId("o") });
  const afterLateWrite = async (closes: boolean) => {
    const file = path.join(dir, String(closes));
    const [last, next] = [new PromiseStore(file), new PromiseStore(file)];
    await last.load(false);
    await (closes && last.close());
    await next.save(promise(9));
    const late = last.save(promise(3));
    // Several writes to another file take longer than that one would.
    const other = new PromiseStore(`${file}.other`);
    await Promise.all([closes || late, ...[1, 2, 3].map((number) => other.save(promise(number)))]);
    return (await next.load(true))?.term;
  };
  test.equal(await afterLateWrite(true), 9);
  test.equal(await afterLateWrite(false), 3, "control");
});

t.test("of many sleepers that are due, a few wake at a time", async (test) => {
  const files = () => ({ ["0".repeat(24)]: "" });
  const dataDirectory = test.testdir({
    global: files(),
    base: files(),
    pg_wal: files(),
    pg_xact: files(),
    pg_multixact: files(),
    pg_tblspc: {},
  });
  const sleepers: NodeSleep[] = [];
  const promises: { term: number }[] = [];
  const nodes = new SharedNodes(async (_name, home) => {
    const current = { sleep: { term: 1, phase: "suspended", wakeAtMs: 0 } };
    const node = {
      promise: { term: 1 },
      memory: { current, update: (change: object) => Object.assign(current, change) },
      supervisor: { start: async () => undefined, stop: async () => undefined },
      watchers: { publish: () => undefined },
      status: () => ({ ruleset: null }),
      logger: log,
    };
    const sleep = new NodeSleep(node as never, { dataDirectory, backup: undefined, turn: home.wakeTurn });
    sleep.rest();
    sleepers.push(sleep);
    promises.push(node.promise);
  }, log);
  nodes.want([..."abcdefgh"]);
  const awake = async (order: NodeSleep[]) => {
    await Promise.all(order.map((each) => each.look()));
    return sleepers.flatMap((each, at) => (each.isSuspended ? [] : at));
  };
  test.same(await awake(sleepers), [0, 1, 2, 3]);
  sleepers[4]?.wake("a client");
  Object.assign(promises[0] ?? {}, { term: 2 });
  sleepers[0]?.suspend(term(2));
  test.same(await awake(sleepers.toReversed()), [1, 2, 3, 4, 5], "the one that has waited longest is next");

  const [turns, last] = [new WakeTurns(), {}];
  test.ok(Array.from({ length: 20 }, () => turns.take({}, 1_000, 0)).every(Boolean));
  test.same([turns.take(last, 1_000, 1), turns.take(last, 1_000, maxTurnMs)], [false, true]);
});

t.test("at a start, sleepers come last", async (test) => {
  const dir = test.testdir({
    served: { c1: "", c2: "", "c3.tmp": "", fleet: "" },
    nodes: { c2: { data: { "postmaster.pid": "" } } },
  });
  test.same(urgentFirst(hostPaths(dir)), ["c2", "fleet", "c1"]);
});
