import { test } from "tap";
import { run } from "../src/index.ts";
import { nextDelayMs, Ticker } from "../src/ticker.ts";
import { poll, sleep } from "../src/waiting.ts";

const until = (what: string, isSo: () => boolean) => poll(isSo, { what, timeoutMs: 60_000 });

test("periods and long pauses end on the beat, and retries keep their length", async (t) => {
  const nextRunAtMs = (periodMs: number, askedMs?: number) => 7_300 + nextDelayMs(periodMs, askedMs, 7_300);
  t.same([nextRunAtMs(1_000), nextRunAtMs(2_000), nextRunAtMs(30_000)], [8_000, 9_000, 37_000]);
  t.equal(nextRunAtMs(1_000, 5_000), 12_000);
  t.same([nextRunAtMs(250), nextRunAtMs(1_000, 400), nextRunAtMs(30_000, 2_000)], [7_550, 7_700, 9_300]);
  t.equal(nextDelayMs(1_000, undefined, 7_999), 1_001, "a timer that fired early doesn't fire twice");
});

test("the work chooses its next pause, and can stop its ticker", async (t) => {
  let runs = 0;
  const ticker: Ticker = new Ticker(3_600_000, () => (++runs < 3 ? 1 : void ticker.stop()));
  ticker.start(0);
  await until("the ticker to stop", () => !ticker.isStarted);
  t.equal(runs, 3);
});

test("a run that is asked for during another one waits for it, and a stop cancels it", async (t) => {
  const ends: (() => void)[] = [];
  const ticker = new Ticker(3_600_000, () => new Promise<void>((resolve) => ends.push(resolve)));
  // Timers fire in the order of their times, so the ticker's timer has fired when this returns.
  const askAgain = async (): Promise<void> => {
    ticker.runIn(0);
    await sleep(5);
  };
  await askAgain();
  await askAgain();
  await askAgain();
  t.equal(ends.length, 1, "runs don't overlap");
  ends[0]?.();
  await until("the second run", () => ends.length === 2);
  await askAgain();
  const stopped = ticker.stop();
  ends[1]?.();
  await stopped;
  t.same([ends.length, ticker.isStarted], [2, false]);
});

// The process of a fleet's sidecars survives an uncaught exception, if it can tell which node has caused it.
test("an error of the work is uncaught in the context of the start, and the ticker goes on", async (t) => {
  const program = `
    import { AsyncLocalStorage } from "node:async_hooks";
    import { Ticker } from ${JSON.stringify(import.meta.resolve("../src/ticker.ts"))};
    const node = new AsyncLocalStorage();
    const alive = setTimeout(() => {}, 60_000);
    process.on("uncaughtException", (error) => console.log(node.getStore(), error.message));
    let runs = 0;
    const ticker = new Ticker(1, async () => {
      if (++runs < 3) throw new Error("run " + runs);
      void ticker.stop().then(() => console.log("stopped")).finally(() => clearTimeout(alive));
    });
    node.run("n1", () => ticker.start());`;
  const { stdout } = await run(process.execPath, ["--input-type=module", "--eval", program]);
  t.same(stdout.trim().split("\n"), ["n1 run 1", "n1 run 2", "stopped"]);
});
