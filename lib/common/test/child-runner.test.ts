import { test } from "tap";
import { type ChildExit, ChildRunner } from "../src/child-runner.ts";
import { createLogger } from "../src/logging.ts";
import { poll } from "../src/waiting.ts";

const log = createLogger({ name: "test", level: "silent" });
const until = (what: string, isSo: () => boolean) => poll(isSo, { what, timeoutMs: 60_000 });

test("a child on demand isn't restarted, is heard before its end, and gets a pause if it keeps failing", async (t) => {
  const heard: unknown[] = [];
  const exits: ChildExit[] = [];
  const runner = new ChildRunner(
    { name: "child", args: [], heard: (message) => heard.push(message) },
    { log, isOnDemand: true, healthyAfterMs: 3_600_000, ended: (exit) => exits.push(exit) },
  );
  for (const [at, code] of [1, 1, 0].entries()) {
    runner.start(["--eval", `process.send(${code}, () => process.exit(${code}))`]);
    await until("its end", () => exits.length > at);
    t.same([heard.length, runner.pid], [at + 1, undefined]);
  }
  t.same(
    exits.map(({ code, pauseMs }) => `${code} ${pauseMs}`),
    ["1 0", "1 200", "0 0"],
  );
});

test("a demand starts one child, and the next one only after the pause", async (t) => {
  const runner = new ChildRunner({ name: "child", args: [] }, { log, isOnDemand: true });
  t.teardown(() => runner.kill());
  const waits = ["--eval", "setTimeout(() => {}, 120_000)"];
  runner.demand(waits, 0);
  const first = runner.pid;
  runner.demand(waits, 0);
  t.same([typeof first, runner.pid], ["number", first]);
  runner.kill();
  await until("its end", () => runner.pid === undefined);
  runner.demand(waits, 3_600_000);
  t.equal(runner.pid, undefined);
  runner.demand(waits, 0);
  t.type(runner.pid, "number");
});

test("a demand doesn't wait for a child that has been killed", async (t) => {
  const runner = new ChildRunner({ name: "child", args: [] }, { log, isOnDemand: true });
  t.teardown(() => runner.kill());
  const waits = ["--eval", "setTimeout(() => {}, 120_000)"];
  runner.demand(waits, 0);
  const first = runner.pid;
  runner.kill();
  runner.demand(waits, 0);
  t.not(runner.pid, first);
});

test("a child that is still starting is asked to reload once it can, and doesn't die of the signal", async (t) => {
  const heard: unknown[] = [];
  const exits: ChildExit[] = [];
  const runner = new ChildRunner(
    { name: "child", args: [], heard: (message) => heard.push(message) },
    { log, isOnDemand: true, ended: (exit) => exits.push(exit) },
  );
  t.teardown(() => runner.kill());
  runner.start([
    "--eval",
    'process.on("message", () => process.on("SIGHUP", () => process.send("reloaded")))',
  ]);
  runner.hangUp();
  runner.say({});
  await until("a reload or its end", () => heard.length + exits.length > 0);
  t.same([heard, exits], [["reloaded"], []]);
});
