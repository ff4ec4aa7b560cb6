/** What a fault consists of, and the steps that several faults share. The faults are listed in faults.ts. */
import { messageOf, poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import type { Block } from "@quorate/lab/clusters/netlab.ts";
import type { Random } from "@quorate/lab/random.ts";

export type Situation = {
  readonly lab: LabCluster;
  readonly random: Random;
  readonly leader: string;
  /** The other nodes, in random order. */
  readonly followers: readonly string[];
};

/** Undoes the fault. */
export type Heal = () => Promise<void>;

export type Fault = {
  readonly name: string;
  /** The write gap that the project aims at, for the table; null: no aim (no client can write in the meantime). */
  readonly aimMs: number | null;
  /** While it lasts, clients can write after a pause. */
  readonly survivable: boolean;
  /** Clients must be able to write after this time, if it is shorter than usual. */
  readonly mostMs?: number;
  /** Whoever reads that WAL again gets an error. */
  readonly damagesWal?: true;
  /** A checkpoint that is running then can fail. */
  readonly fillsDisk?: true;
  /** How often it is drawn, compared with others. Faults that take long have less than 1. */
  readonly weight: number;
  readonly strike: (situation: Situation) => Promise<Heal>;
};

export const nothing: Heal = async () => undefined;

export function both(a: string, b: string, port?: number): Block[] {
  const only = port === undefined ? {} : { port };
  return [
    { from: a, to: b, ...only },
    { from: b, to: a, ...only },
  ];
}

export function healAll(...heals: readonly Heal[]): Heal {
  return async () => {
    for (const heal of heals) {
      await heal();
    }
  };
}

export function first(names: readonly string[]): string {
  const [name] = names;
  if (name === undefined) {
    throw new Error("a cluster of one has no followers");
  }
  return name;
}

/** How many nodes may fail at once. */
export function minority({ lab, followers }: Situation): string[] {
  return followers.slice(0, Math.floor((lab.ids.length - 1) / 2));
}

export function freezePids(lab: LabCluster, pids: () => number[]): Heal {
  const frozen = pids();
  lab.signal(frozen, "SIGSTOP");
  return async () => lab.signal(frozen, "SIGCONT");
}

export function killNode(lab: LabCluster, id: string): void {
  lab.signal([lab.pid(id), ...lab.postgresPids(id)], "SIGKILL");
}

export async function restartOrchestrators(lab: LabCluster, ids: readonly string[]): Promise<void> {
  for (const id of ids) {
    lab.startOrchestrator(id);
  }
  await lab.waitForOrchestrators(ids);
}

export async function powerOff(lab: LabCluster, ids: readonly string[]): Promise<Heal> {
  return healAll(...(await Promise.all(ids.map((id) => lab.powerOff(id)))));
}

/** A follower that streams may still refuse sessions, until a transaction with many subtransactions has ended. */
export async function untilSessions(lab: LabCluster, id: string): Promise<void> {
  let refusal = "";
  const accepts = (): Promise<boolean> =>
    withClient(lab.superuser(id), async () => true).catch((error: unknown) => {
      refusal = messageOf(error);
      return false;
    });
  await poll(accepts, { what: `${id} to accept sessions`, timeoutMs: 120_000, seen: () => refusal });
}
