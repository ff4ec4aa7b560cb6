// needs: nothing
/** A brake in front of made-up sources, which commit a hundred times a second. */
import { Random } from "@quorate/lab/random.ts";
import { percentile } from "@quorate/lab/statistics.ts";
import t from "tap";
import { Brake } from "../src/stream/brake.ts";

const blockBytes = 100_000;

/** Copies 200 MB/s at most, for ten minutes. `slowness` multiplies the time of a commit, which is 1 to 2 ms. */
function copy(slowness: (megabytesPerSecond: number, nowMs: number) => number, brake?: Brake) {
  const random = new Random(1);
  const timesMs: number[] = [];
  let [sendsAtMs, blocks] = [0, 0];
  for (let nowMs = 10; nowMs <= 600_000; nowMs += 10) {
    const before = blocks;
    for (; sendsAtMs < nowMs; blocks++) {
      sendsAtMs += Math.max(0.5, brake?.restMs(blockBytes, sendsAtMs) ?? 0);
    }
    const tookMs = (1 + random.below(1_000) / 1_000) * slowness(10 * (blocks - before), nowMs);
    timesMs.push(tookMs);
    brake?.committed(tookMs, nowMs);
  }
  timesMs.sort((a, b) => a - b);
  return { rate: blocks / 6_000, p99Ms: percentile(timesMs, 0.99) };
}

const suffers = (rate: number): number => Math.max(1, rate / 50);
const braked = copy(suffers, new Brake(0));
t.ok(braked.p99Ms <= 3 && braked.rate > 40, "a source that suffers beyond 50 MB/s", braked);
t.ok(copy(suffers).p99Ms > 7, "control: without a brake");
t.ok(copy(() => 1, new Brake(0)).rate > 185, "a source that notices nothing");
t.ok(copy((_, nowMs) => (nowMs < 10_000 ? 1 : 9), new Brake(0)).rate > 165, "one that gets slow by itself");
t.ok(copy((rate) => (rate > 0 ? 9 : 1), new Brake(0)).rate > 3.9, "the copy never stops");
