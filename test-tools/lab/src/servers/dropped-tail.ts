/**
 * The life of a tail that the quorum never had, in steps: n1 leads without its quorum, dies, another node leads, n1
 * comes back as a follower, and leads again. Three nodes as threeNodes() makes them.
 */
import { open } from "node:fs/promises";
import path from "node:path";
import { poll } from "@quorate/common";
import { parseLsn } from "@quorate/consensus";
import { type Cluster, expectOk, type Server } from "./cluster.ts";
import { freezeReceiver, majority } from "./three-nodes.ts";

/** Settings with which nothing but the test writes. */
export const quiet = ["autovacuum = off", "checkpoint_timeout = 1h", "bgwriter_lru_maxpages = 0"] as const;

export const lsnOf = (text: string | null | undefined): bigint => parseLsn(text ?? "") ?? 0n;

/** n1 has lost its quorum: what it writes from now on is the tail. */
export type Cut = {
  /** n1 dies; what was on its way to the others is lost, too. */
  readonly drop: (nextTerm?: number) => Promise<void>;
  /** The others can hear n1 again. */
  readonly heal: () => void;
};

export function cutOff(cluster: Cluster): Cut {
  const others = ["n2", "n3"].map((id) => cluster.node(id));
  const thaw = others.map(freezeReceiver);
  const heal = () => {
    for (const each of thaw) {
      each();
    }
  };
  return {
    heal,
    async drop(nextTerm = 3) {
      await cluster.node("n1").kill9();
      // a fence is withdrawn grant first, receiver later: what the receiver finds when it thaws isn't taken any more
      const fences = others.map(async (each) => {
        const control = await each.control();
        const fenced = control.request({ cmd: "fence", term: nextTerm });
        await poll(async () => (await each.status()).fenceTerm === nextTerm, {
          what: `${each.id} to be fenced`,
          timeoutMs: 20_000,
        });
        return async () => expectOk(await fenced);
      });
      const fenced = await Promise.all(fences);
      heal();
      await Promise.all(fenced.map((each) => each()));
    },
  };
}

/** n2 leads the term, and n1 follows it. */
export async function nextLeader(cluster: Cluster, term = 3): Promise<void> {
  await cluster.lead("n2", term, majority, ["n3"]);
  await rejoin(cluster, term);
}

export async function rejoin(cluster: Cluster, term = 3): Promise<void> {
  await cluster.node("n1").start();
  await cluster.follow("n1", "n2", term);
  await untilApplied(cluster.node("n2"), cluster.node("n1"));
  await cluster.node("n1").untilValue("select 1", "1"); // it admits queries a little later
}

/** n1 leads again, in term 4. */
export async function leadAgain(cluster: Cluster): Promise<void> {
  const n2 = cluster.node("n2");
  await n2.kill9();
  await n2.start();
  await cluster.lead("n1", 4, majority, ["n2", "n3"]);
}

/** The follower has applied what the leader has committed by now. */
export async function untilApplied(leader: Server, follower: Server): Promise<void> {
  const { commitLsn } = await leader.status();
  await follower.untilStatus(
    `applied ${commitLsn}`,
    ({ appliedLsn }) => lsnOf(appliedLsn) >= lsnOf(commitLsn),
  );
}

const statuses = ["in progress", "committed", "aborted", "subcommitted"] as const;

/** What pg_xact on the server's disk says of a transaction: two bits each, in files of 32 pages. */
export async function statusInXact(server: Server, xid: number): Promise<(typeof statuses)[number]> {
  const perFile = 32 * 8192 * 4;
  const name = Math.floor(xid / perFile)
    .toString(16)
    .toUpperCase()
    .padStart(4, "0");
  const file = await open(path.join(server.data, "pg_xact", name));
  try {
    const { buffer } = await file.read(Buffer.alloc(1), 0, 1, Math.floor((xid % perFile) / 4));
    return statuses[((buffer[0] ?? 0) >> ((xid % 4) * 2)) & 3] ?? "in progress";
  } finally {
    await file.close();
  }
}
