/** quorate cluster suspend, quorate cluster resume */
import { isAsleep, suspendCluster, untilSuspended, wakeCluster } from "@quorate/proto/coordination/sleep.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { coveredShards, listedShards } from "../deployment/shard-set.ts";
import { say } from "../report.ts";
import { withSession } from "./cohort.ts";

const sidecarsOf = ({ file }: Shard): Record<string, string> =>
  Object.fromEntries(file.nodes.map((node) => [node.id, grpcAddress(node)]));

/** Home must be awake, because its leader knows the members. */
const otherShards = async (home: Shard): Promise<Shard[]> =>
  (await coveredShards(home)).filter(({ file }) => file.cluster !== home.file.cluster);

/** Wakes the other shards, and tells their leaders where their observers are. Returns each with its term. */
async function prepareOthers(home: Shard): Promise<(readonly [Shard, number])[]> {
  const prepare = (shard: Shard) =>
    withSession(shard, async (session) => {
      await manage(await wakeCluster(session), "putSleep", { sidecars: sidecarsOf(shard) });
      return [shard, Math.max(...session.statuses().map(({ promisedTerm }) => promisedTerm))] as const;
    });
  return await Promise.all((await otherShards(home)).map(prepare));
}

export async function setIdleTime(cluster: Shard, afterSeconds: number) {
  await withSession(cluster, async (session) => {
    const leader = await wakeCluster(session);
    await (afterSeconds > 0 && prepareOthers(cluster));
    await manage(leader, "putSleep", { afterSeconds, ordered: false, sidecars: sidecarsOf(cluster) });
  });
  say(
    afterSeconds === 0
      ? "The cluster doesn't suspend itself."
      : `The cluster suspends itself after ${afterSeconds} s without use.`,
  );
  return { afterSeconds };
}

export async function suspend(cluster: Shard, force: boolean) {
  const suspended = await withSession(
    cluster,
    async (session) => {
      if (session.statuses().every(({ sleep }) => sleep === "suspended")) {
        return true;
      }
      const leader = await wakeCluster(session);
      const others = await prepareOthers(cluster);
      const ordered = (await manage(leader, "record", {})).sleep?.ordered === true;
      await manage(leader, "putSleep", { ordered: true, sidecars: sidecarsOf(cluster) });
      const isHomeSuspended = await suspendCluster(session, force).catch(async (error: unknown) => {
        await manage(leader, "putSleep", { ordered }).catch(() => undefined); // the first error says more
        throw error;
      });
      const rest = others.map(([shard, term]) =>
        withSession(shard, (its) => untilSuspended(its, term), "as it is"),
      );
      return (await Promise.all(rest)).every(Boolean) && isHomeSuspended;
    },
    "as it is",
  );
  say(
    suspended
      ? "The cluster is suspended. A client of a gateway wakes it."
      : "The cluster was suspended, and has been woken at once.",
  );
  say('Whenever it is idle it suspends itself again, until "quorate cluster resume".');
  return { suspended };
}

/** Whichever shard is named, all wake. Home has the order to suspend them. */
export async function resume(named: Shard) {
  const [cluster = named] = await listedShards(named);
  return withSession(
    cluster,
    async (session) => {
      const woken = isAsleep(session.statuses());
      const leader = await wakeCluster(session);
      const { ordered, afterSeconds = 0 } = (await manage(leader, "refreshRecord", {})).sleep ?? {};
      if (ordered === true) {
        await manage(leader, "putSleep", { ordered: false });
      }
      await Promise.all(
        (await otherShards(cluster)).map((shard) => withSession(shard, (its) => wakeCluster(its))),
      );
      say(
        `The cluster is awake.${afterSeconds === 0 ? "" : ` It suspends itself after ${afterSeconds} s without use.`}`,
      );
      return { woken };
    },
    "as it is",
  );
}
