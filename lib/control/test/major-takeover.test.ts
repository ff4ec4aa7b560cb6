/** The wait between the moves of two nodes at the end of a major upgrade. */
import { poolerDrainMs } from "@quorate/config/pooler-settings.ts";
import { test } from "tap";
import { linesTo, reportingTo } from "../src/report.ts";
import { awaitTakeover } from "../src/upgrades/major/takeover.ts";

const withGateway = (gateway: string | null) => ({ ports: { pooler: 5432 }, versions: { gateway } });

async function warningsOf(describe: Parameters<typeof awaitTakeover>[1], timeoutMs?: number) {
  const warnings: string[] = [];
  const reporter = linesTo({ log: () => undefined, error: (text) => warnings.push(text) });
  await reportingTo(reporter, () => awaitTakeover("n2", describe, timeoutMs));
  return warnings;
}

test("the clients get their time after the new gateway has begun to listen", async (t) => {
  const releases = [null, null, "0.3.0"];
  let isDrained = false;
  const warnings = await warningsOf(async () => {
    const release = releases.shift() ?? null;
    if (release !== null) {
      setTimeout(() => {
        isDrained = true;
      }, poolerDrainMs);
    }
    return withGateway(release);
  });
  t.same({ warnings, isDrained }, { warnings: [], isDrained: true });
});

test("a node without a gateway is not waited for", async (t) => {
  t.same(await warningsOf(async () => ({ ...withGateway(null), ports: {} }), 1), []);
});

test("the upgrade continues with a warning that gives the cause", async (t) => {
  t.match(await warningsOf(async () => withGateway(null), 1), [/gateway of n2.*doesn't listen/]);
  t.match(await warningsOf(() => Promise.reject(new Error("no route")), 1), [/gateway of n2.*no route/]);
});
