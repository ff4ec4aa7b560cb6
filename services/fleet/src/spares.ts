/** Keeps as many spares as were asked for, with their template's present contents. The caller has the spares' lock. */
import { leaderNode } from "@quorate/control/deployment/observe.ts";
import { say } from "@quorate/control/report.ts";
import { makeCluster, removeCluster } from "./clusters.ts";
import { clusterIn } from "./fleet-file.ts";
import { order } from "./orders.ts";
import { digestOfEmpty, type Entry, type Register, type Stock } from "./register.ts";

/** Each is chosen and marked in one transaction, because `create` may take it at any time. */
export async function removeSpares(
  register: Register,
  next: () => Promise<Entry | undefined>,
): Promise<void> {
  const mark = async (): Promise<Entry | undefined> => {
    const spare = await next();
    return spare && { ...spare, stage: "dropping" };
  };
  for (let spare = await register.write(mark); spare !== undefined; spare = await register.write(mark)) {
    await removeCluster(register, spare);
    say(`removed the spare ${spare.cluster}`);
  }
}

export async function refill(register: Register, { recipe, count }: Stock): Promise<void> {
  const { fleet } = register;
  await removeSpares(register, async () => (await register.spares(recipe))[count]);
  const original = recipe.from === undefined ? undefined : await register.ofCluster(recipe.from);
  if (count === 0 || (recipe.from !== undefined && original?.stage !== "ready")) {
    return;
  }
  // Before the copies: a change in between makes them look stale, never fresh.
  const contents =
    original === undefined
      ? digestOfEmpty(fleet, recipe)
      : await order(fleet, (await leaderNode(clusterIn(fleet, original))).id, "digest", {
          cluster: original.cluster,
        });
  const digest = original?.recipe.policy === undefined ? contents : `${contents} ${original.recipe.policy}`;
  await removeSpares(register, async () =>
    (await register.spares(recipe)).find((each) => each.digest !== digest),
  );
  for (let have = (await register.spares(recipe)).length; have < count; have++) {
    say(`made the spare ${(await makeCluster(register, { name: null, recipe, digest }, original)).cluster}`);
  }
}
