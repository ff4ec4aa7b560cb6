// needs: postgres
// timeout: 90 minutes
/** Explores every configuration of the models, and finds each of their seeded bugs. */
import t from "tap";
import { protocol } from "./protocol-checks.ts";
import { shardCommit } from "./shard-commit-checks.ts";
import { type Checks, explore } from "./spin.ts";

for (const { model, configurations, bugs } of [shardCommit, protocol] as Checks[]) {
  await t.test(`${model}: each seeded bug is found`, async (t) => {
    for (const [bug, [configuration, invariant]] of Object.entries(bugs)) {
      const { violated } = await explore({ model, macros: configurations[configuration] ?? {}, bug });
      t.equal(violated, invariant, `${bug} breaks ${invariant} in "${configuration}"`);
    }
  });
  await t.test(`${model}: without a bug, no state breaks an invariant`, async (t) => {
    for (const [configuration, macros] of Object.entries(configurations)) {
      const { violated, states } = await explore({ model, macros });
      t.equal(violated, null, `${configuration}: ${states} states`);
    }
  });
}
