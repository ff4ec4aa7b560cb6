/** Generated conversations with the gateways of a cluster in the production layout, for as long as one likes. */
import { parseArgs } from "node:util";
import { Random } from "@quorate/lab/random.ts";
import { startProductionStage } from "./lib/conversations/production-stage.ts";
import { Reference } from "./lib/conversations/reference.ts";
import { Run } from "./lib/conversations/run.ts";

const usage = `Holds random conversations with a new cluster, and prints those that get an untrue answer.
  --seed N            the seed of the first conversation; each further one has the next number (default: 1)
  --conversations N   (default: 10000)
  --leader-changes N  (default: 50)
  --kills FRACTION    how many of them are kills instead of switchovers (default: 0.6)
  --lanes N           the number of conversations at once (default: 32)
  --max-failures N    stop after so many (default: 10)`;

const { values } = parseArgs({
  options: {
    seed: { type: "string", default: "1" },
    conversations: { type: "string", default: "10000" },
    "leader-changes": { type: "string", default: "50" },
    kills: { type: "string", default: "0.6" },
    lanes: { type: "string", default: "32" },
    "max-failures": { type: "string", default: "10" },
    help: { type: "boolean" },
  },
});

async function campaign(teardown: (clean: () => Promise<void> | void) => void): Promise<number> {
  const firstSeed = Number(values.seed);
  const conversations = Number(values.conversations);
  const reference = await Reference.start();
  teardown(() => reference.stop());
  const stage = await startProductionStage(
    { teardown },
    Random.stream(firstSeed, "leaders"),
    Number(values.kills),
  );
  const run = new Run(stage, reference, {
    firstSeed,
    conversations,
    leaderChanges: Number(values["leader-changes"]),
    lanes: Number(values.lanes),
    maxFailures: Number(values["max-failures"]),
  });
  const beganMs = performance.now();
  const seconds = () => Math.round((performance.now() - beganMs) / 1_000);
  let printed = 0;
  const printProgress = () => {
    for (const failure of run.failures.slice(printed)) {
      console.log(`${failure}\n`);
    }
    printed = run.failures.length;
    console.log(`${seconds()} s: ${run.counts["conversations"] ?? 0} conversations, ${printed} failures`);
  };
  const timer = setInterval(printProgress, 15_000);
  teardown(() => {
    clearInterval(timer);
    printProgress();
    for (const [what, count] of Object.entries(run.counts)) {
      console.log(`${String(count).padStart(9)}  ${what}`);
    }
  });
  await run.run();
  return run.failures.length === 0 && run.counts["conversations"] === conversations ? 0 : 1;
}

if (values.help === true) {
  console.log(usage);
} else {
  const cleanUps = new AsyncDisposableStack();
  const interrupted = new Promise<number>((resolve) => {
    for (const signal of ["SIGINT", "SIGTERM"]) {
      process.on(signal, () => resolve(1));
    }
  });
  const finished = campaign((clean) => cleanUps.defer(clean)).catch((error: unknown) => {
    console.error(error);
    return 1;
  });
  const code = await Promise.race([finished, interrupted]);
  await cleanUps.disposeAsync();
  process.exit(code);
}
