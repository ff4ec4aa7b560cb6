/** What random rounds of the failover loop do to the leader and perhaps to others. */
import { sendSignal, sleep } from "@quorate/common";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { followersOf, type State } from "./leader-change.ts";

/** What happens to the leader and perhaps to others. Returns who is down. */
export type Fault = { readonly name: string; readonly run: (state: State) => Promise<Server[]> };

/** A server that is reconnecting has none. */
export const receiversOf = (servers: readonly Server[]): number[] =>
  servers.filter((server) => server.isRunning()).flatMap((server) => server.findChild(/walreceiver/) ?? []);

export const faults: readonly Fault[] = [
  {
    name: "kill -9 of the leader",
    async run({ leader }) {
      await leader.kill9();
      return [leader];
    },
  },
  {
    name: "kill -9 of the leader and a follower",
    async run(state) {
      const follower = state.random.pick(followersOf(state));
      await Promise.all([state.leader.kill9(), follower.kill9()]);
      return [state.leader, follower];
    },
  },
  {
    name: "followers frozen, then kill -9 of the leader",
    async run(state) {
      const { leader, random } = state;
      const frozen = receiversOf(followersOf(state));
      for (const pid of frozen) {
        sendSignal(pid, "SIGSTOP");
      }
      await leader.untilStatus("has waiting backends", ({ waiting }) => waiting >= 4);
      await sleep(random.below(400));
      const early = random.below(frozen.length + 1);
      for (const pid of frozen.slice(0, early)) {
        sendSignal(pid, "SIGCONT");
      }
      await leader.kill9();
      for (const pid of frozen) {
        sendSignal(pid, "SIGCONT");
      }
      return [leader];
    },
  },
  { name: "the leader is cut off and goes on", run: async () => [] },
  {
    name: "immediate shutdown of the leader",
    async run({ leader }) {
      await leader.stop("immediate");
      return [leader];
    },
  },
  {
    name: "fast shutdown of the leader",
    async run({ leader }) {
      await leader.stop("fast");
      return [leader];
    },
  },
];

async function cutPower(state: State, servers: readonly Server[]): Promise<Server[]> {
  state.alarms.push(...(await state.logs.check()));
  await Promise.all(servers.map((server) => server.cutPower()));
  await state.logs.forgive(servers);
  return [...servers];
}

export const powerFaults: readonly Fault[] = [
  { name: "power cut of the leader", run: (state) => cutPower(state, [state.leader]) },
  { name: "power cut of all nodes", run: (state) => cutPower(state, state.cluster.servers) },
  {
    name: "power cut of the leader and a follower",
    run: (state) => cutPower(state, [state.leader, state.random.pick(followersOf(state))]),
  },
  {
    name: "power cut of a follower, then kill -9 of the leader",
    async run(state) {
      const down = await cutPower(state, [state.random.pick(followersOf(state))]);
      await state.leader.kill9();
      return [...down, state.leader];
    },
  },
];
