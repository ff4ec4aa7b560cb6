import { once } from "node:events";
import { test } from "tap";
import { whileAnswering } from "../../src/backup/while-answering.ts";

const hangs = async (signal: AbortSignal): Promise<never> => {
  await once(signal, "abort");
  throw signal.reason;
};

test("a restore is given up after three failed looks in a row", async (t) => {
  let looks = 0;
  const look = async (): Promise<void> => {
    if (++looks !== 3) {
      throw new Error("it hangs");
    }
  };
  const outcome = await whileAnswering(look, new AbortController().signal, hangs, 1);
  t.same(outcome, { kind: "impossible", reason: "it hangs" });
  t.equal(looks, 6, "an answer in between begins the count again");
});

test("the end of the sidecar is no reason to copy another node", async (t) => {
  const stop = new AbortController();
  const look = async (): Promise<void> => stop.abort(new Error("the sidecar stops"));
  await t.rejects(whileAnswering(look, stop.signal, hangs, 1), /the sidecar stops/);
});
