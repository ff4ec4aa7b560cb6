/** Which gateways a sidecar asks for their usage, and how much of it it keeps. */
import { noUsage, type Usage, unpackUsage } from "@quorate/proto/query-usage.ts";
import t from "tap";
import { UsageCollector } from "../src/usage/usage-collector.ts";
import { UsageSlices } from "../src/usage/usage-slices.ts";

const oneCall: Usage = { ...noUsage, total: { calls: 1, errors: 0, rows: 0, totalMs: 1 } };

t.test("old reports are merged, and none is lost within three hours", async (t) => {
  const slices = new UsageSlices();
  const [stepMs, steps] = [10_000, 1_300];
  for (let step = 1; step <= steps; step++) {
    slices.add(oneCall, (step - 1) * stepMs, step * stepMs);
  }
  const kept = slices.read(steps * stepMs);
  t.ok(kept.length <= 65, `${kept.length} slices`);
  const calls = kept.reduce((sum, { packed }) => sum + unpackUsage(packed).total.calls, 0);
  t.equal(calls, Math.max(...kept.map(({ fromAgeMs }) => fromAgeMs)) / stepMs);
  t.ok(calls >= 1_080 && calls < steps, `${calls} calls`);
  t.match(kept.at(-1), { fromAgeMs: stepMs, toAgeMs: 0 });
});

t.test("a node asks its own gateway, and the leader also the standalone ones", async (t) => {
  const questions: string[] = [];
  let [isLeader, answers] = [false, true];
  const collector = new UsageCollector({
    node: "n1",
    nodes: () => ["n1", "n2"],
    isLeader: () => isLeader,
    restMs: 10_000,
    watchers: {
      gateways: [
        ...["n1/1", "n2/2", "host/3"].map((name) => ({ name, answers: true })),
        { name: "gateway-4", answers: false },
      ],
      async askGateway(name, words) {
        questions.push(`${name} ${words.slice(3).join(" ")}`);
        const rows = [[JSON.stringify({ usage: oneCall, running: [] })]];
        return answers ? { columns: ["report"], rows } : { error: "late" };
      },
    },
  });
  await collector.read([]);
  answers = false;
  t.match((await collector.read([])).asked, [{ name: "n1/1", problem: "late" }]);
  [isLeader, answers] = [true, true];
  await collector.read([]);
  t.same(
    questions,
    ["n1/1 1 0", "n1/1 2 1", "n1/1 3 1", "host/3 4 3"],
    "it says which answer it has got last",
  );
  t.equal(collector.takeInterval().total.calls, 3);
  t.equal(collector.takeInterval().total.calls, 0);
});
