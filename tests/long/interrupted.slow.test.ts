// needs: postgres
/**
 * Planned changes that somebody interrupts, under load, and finishes with the same command. This has one real case of
 * each. lib/control/test/interrupted-jobs.slow.test.ts interrupts them at every step, on simulated nodes.
 */

import { done, quorate } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { endedAt } from "../lib/interrupted.ts";
import { nextAck, plainScenario } from "../lib/scenario.ts";

// One cluster for all, so that each begins where the one before has ended.
t.test("nodes that come, go and are replaced; another policy; restarts of all", async (test) => {
  await plainScenario(test, async ({ cluster, append }) => {
    const interrupt = async (step: number, words: string): Promise<void> => {
      await cluster.waitUntilWhole();
      const args = [...words.split(" "), "--dir", cluster.dir];
      test.equal(await endedAt(step, args), "SIGKILL", `quorate ${words} is interrupted at step ${step}`);
      await nextAck(append);
      const again = await quorate(...args);
      test.equal(again.code, 0, `and goes on: ${again.stdout}${again.stderr}`);
      cluster.reopen();
      await nextAck(append);
    };
    const hasNodes = async (...ids: string[]): Promise<void> => {
      test.same(cluster.ids.toSorted(), ids);
      test.same((await cluster.picture()).ruleset?.cohort.toSorted(), ids);
    };

    await interrupt(3, "node add");
    await hasNodes("n1", "n2", "n3", "n4");
    await done(test, cluster, "node", "remove", "n4", "--purge");
    cluster.reopen();

    await interrupt(6, "node replace n3");
    await hasNodes("n1", "n2", "n3");

    await interrupt(2, "policy set any-n:n=2");
    test.equal((await cluster.picture()).ruleset?.policy, "any-n");
    test.equal(cluster.open.file.policy, "any-n:n=2");
    await done(test, cluster, "policy", "set", "majority");

    await interrupt(3, "cluster restart");
    await cluster.waitUntilWhole();
  });
});
