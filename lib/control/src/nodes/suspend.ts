/** quorate cluster suspend, quorate cluster resume */
import { isAsleep, suspendCluster, wakeCluster } from "@quorate/orchestrator/shell/sleep.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { say } from "../report.ts";
import { withSession } from "./cohort.ts";

const sidecarsOf = ({ file }: Shard): Record<string, string> =>
  Object.fromEntries(file.nodes.map((node) => [node.id, grpcAddress(node)]));

export async function setIdleTime(cluster: Shard, afterSeconds: number) {
  await withSession(cluster, async (session) =>
    manage(await wakeCluster(session), "putSleep", {
      afterSeconds,
      ordered: false,
      sidecars: sidecarsOf(cluster),
    }),
  );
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
      const ordered = (await manage(leader, "record", {})).sleep?.ordered === true;
      await manage(leader, "putSleep", { ordered: true, sidecars: sidecarsOf(cluster) });
      return await suspendCluster(session, force).catch(async (error: unknown) => {
        await manage(leader, "putSleep", { ordered }).catch(() => undefined); // the first error says more
        throw error;
      });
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

export async function resume(cluster: Shard) {
  return withSession(
    cluster,
    async (session) => {
      const woken = isAsleep(session.statuses());
      const leader = await wakeCluster(session);
      const { ordered, afterSeconds = 0 } = (await manage(leader, "refreshRecord", {})).sleep ?? {};
      if (ordered === true) {
        await manage(leader, "putSleep", { ordered: false });
      }
      say(
        `The cluster is awake.${afterSeconds === 0 ? "" : ` It suspends itself after ${afterSeconds} s without use.`}`,
      );
      return { woken };
    },
    "as it is",
  );
}
