// needs: postgres
/**
 * A busy host isn't a dead leader (docs/concepts/failover.md): the torture load, on disks that stall for seconds.
 * With QUORATE_BUSY_SECONDS it also oversubscribes every processor tenfold.
 */
import { spawn } from "node:child_process";
import { availableParallelism } from "node:os";
import { setTimeout as delay } from "node:timers/promises";
import { formatPicture } from "@quorate/control/status/cluster-status.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { Random } from "@quorate/lab/random.ts";
import t, { type Test } from "tap";
import { loggedClaims } from "../../test-tools/torture/src/judge.ts";
import { isClean } from "../../test-tools/torture/src/report.ts";
import { TortureRun } from "../../test-tools/torture/src/run.ts";

const why = await whyNoLab();
const longSeconds = Number(process.env["QUORATE_BUSY_SECONDS"] ?? 0);
const seed = Number(process.env["QUORATE_SEED"] ?? 1);

/** Each in a session of its own, because Linux may share processors by session. They end by themselves, too. */
function burn(test: Test): () => void {
  const loop = `while ((SECONDS < ${longSeconds + 60})); do :; done`;
  const burners = Array.from({ length: longSeconds === 0 ? 0 : 10 * availableParallelism() }, () =>
    spawn("bash", ["-c", loop], { detached: true, stdio: "ignore" }),
  );
  const stop = (): void => {
    for (const burner of burners) {
      burner.kill("SIGKILL");
    }
  };
  test.teardown(stop);
  return stop;
}

const termsLed = (lab: LabCluster): number =>
  new Set(lab.ids.flatMap((id) => loggedClaims(id, lab.sidecarLog(id)).map(({ term }) => term))).size;

/** All disks together, or one after the other: whichever node leads, its disk is the worst one for a while. */
async function stall(lab: LabCluster, random: Random, together: boolean): Promise<void> {
  for (const ids of together ? [lab.ids] : random.shuffle(lab.ids).map((id) => [id])) {
    await Promise.all(
      ids.map(async (id) => {
        const thaw = await lab.freezeDisk(id);
        await delay(random.whole(3_000, 4_500));
        await thaw();
      }),
    );
    await delay(random.whole(500, 1_500));
  }
}

t.test("stalling disks and starved processors", why === undefined ? {} : { skip: why }, async (test) => {
  const random = new Random(seed);
  const lab = await LabCluster.start(test, { strain: true });
  const run = new TortureRun(lab, { seed, count: 0, faults: [], say: (line) => test.comment(line) }, random);
  test.teardown(() => run.end());
  await run.prepare();
  const before = termsLed(lab);
  const stopBurning = burn(test);
  const endMs = performance.now() + longSeconds * 1_000;
  do {
    await stall(lab, random, true);
    await stall(lab, random, false);
  } while (performance.now() < endMs);
  stopBurning();
  test.match(formatPicture(await lab.waitUntilWhole()), /HOST TOO BUSY: .* \d{4,} ms for its disk/);
  const patient = termsLed(lab);
  test.ok(patient - before <= 1, `${patient - before} leader changes`);

  lab.heedStrain(false);
  for (const id of lab.orchestrators) {
    await lab.halt(id);
    lab.startOrchestrator(id);
  }
  await lab.waitForOrchestrators();
  let rounds = 0;
  while (termsLed(lab) - patient <= 1 && rounds < 20) {
    await stall(lab, random, false);
    rounds += 1;
  }
  test.ok(termsLed(lab) - patient > 1, `control: with a fixed patience, more than one in ${rounds} rounds`);
  await lab.waitUntilWhole();
  const result = await run.judge();
  test.ok(isClean(result), `nothing of ${result.acknowledged} appends is lost`, result);
});

t.teardown(() => setTimeout(() => process.exit(), 500).unref());
