import { poll, sleep } from "@quorate/common";
import { Registry } from "prom-client";
import { test } from "tap";
import { measureLoopLag } from "../src/loop-lag.ts";

test("a blocked event loop shows in the next scrape", async (t) => {
  const registry = new Registry();
  measureLoopLag(registry);
  const scrape = async (): Promise<Record<string, number>> => {
    const samples = (await registry.metrics()).matchAll(
      /^quorate_sidecar_nodejs_eventloop_lag_(\w+)_seconds (.*)$/gm,
    );
    return Object.fromEntries([...samples].map(([, statistic, value]) => [statistic, Number(value)]));
  };
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 400);
  block();
  const nothing = { min: 0, max: 0, mean: 0, stddev: 0, p50: 0, p90: 0, p99: 0 };
  t.strictSame(await scrape(), nothing, "nothing is measured before the first scrape");
  const blocked = async () => {
    await sleep(250); // two samples
    block();
    await sleep(1);
    const lag = await scrape();
    return Number(lag["max"]) >= 0.29 && lag;
  };
  const { min = -1, mean = -1, p99 = -1 } = await poll(blocked, { what: "the lag", timeoutMs: 20_000 });
  t.ok(min >= 0 && mean >= min && mean > 0 && p99 >= mean);
});
