/** Clocks that jump, or run at the wrong speed. Only the processes of one node see that; the host's clock stays right. */
import { setTimeout as delay } from "node:timers/promises";
import { driftClock, setClock } from "@quorate/lab/servers/wrong-clocks.ts";
import { both, type Fault, first, type Heal, healAll, type Situation } from "./fault.ts";

/** Leases need each clock to run at the right speed within 4.5 % (docs/internals/protocol.md). */
const allowedDrift = 0.04;

/** By ten seconds to an hour. The healing is a jump in the other direction. */
async function jump({ lab, random }: Situation, id: string, sign = random.pick([1, -1])): Promise<Heal> {
  setClock(lab.clockOf(id), sign * 10_000 * 360 ** random.fraction());
  await delay(1_000);
  return async () => setClock(lab.clockOf(id), 0);
}

function drift({ lab }: Situation, id: string, share: number): Heal {
  const over = driftClock(lab.clockOf(id), share);
  return () => over;
}

export const clockFaults: readonly Fault[] = [
  {
    name: "the leader's clock jumps ahead, and back",
    aimMs: 1_000,
    survivable: true,
    weight: 2,
    strike: (situation) => jump(situation, situation.leader, 1),
  },
  {
    name: "the leader's clock jumps back, and ahead",
    aimMs: 1_000,
    survivable: true,
    weight: 2,
    strike: (situation) => jump(situation, situation.leader, -1),
  },
  {
    name: "a follower's clock jumps",
    aimMs: 300,
    survivable: true,
    weight: 3,
    strike: (situation) => jump(situation, first(situation.followers)),
  },
  {
    name: "the followers' clocks jump, and the leader is killed",
    aimMs: 1_000,
    survivable: true,
    weight: 2,
    strike: async (situation) => {
      const { lab, leader, followers } = situation;
      const heals = await Promise.all(followers.map((id) => jump(situation, id)));
      lab.signal(lab.postgresPids(leader), "SIGKILL");
      return healAll(...heals);
    },
  },
  {
    name: "every clock runs up to 50 % too fast or too slow",
    aimMs: 300,
    survivable: true,
    weight: 2,
    strike: async (situation) =>
      healAll(...situation.lab.ids.map((id) => drift(situation, id, situation.random.between(-0.5, 0.5)))),
  },
  {
    name: "the leader is cut off, with a clock 4 % slow and the others 4 % fast",
    aimMs: 2_000,
    survivable: true,
    weight: 1,
    strike: async (situation) => {
      const { lab, leader, followers } = situation;
      const drifts = lab.ids.map((id) => drift(situation, id, id === leader ? -allowedDrift : allowedDrift));
      return healAll(await lab.net.block(...followers.flatMap((id) => both(leader, id))), ...drifts);
    },
  },
];
