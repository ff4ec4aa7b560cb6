/**
 * The nodes of one cluster of a fleet. A new seat is written down before its node is made, and an old one is given up
 * after its node is removed. So the seats say what is left to do, and the map always has every node that counts.
 */
import { nodesAt, type Seat } from "@quorate/config/host-config.ts";
import { parsePolicy } from "@quorate/config/policy-text.ts";
import { builtInPolicies } from "@quorate/consensus";
import type { ClusterNode, Shard } from "@quorate/control/deployment/deployment.ts";
import type {
  MemberChange,
  NodeFactory,
  NodeSpec,
  NodeSupply,
} from "@quorate/control/deployment/provider.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { say } from "@quorate/control/report.ts";
import { makeNodeAt, removeNodeAt, unfitHosts } from "./clusters.ts";
import { clusterIn, type Fleet, openFleet, type Seated } from "./fleet-file.ts";
import { place } from "./placement.ts";
import type { Entry, Recipe, Register } from "./register.ts";

/** Where the seats of a cluster are kept. */
type SeatStore = {
  seated(): Seated;
  readonly plan: NodeFactory["plan"];
  /** Returns the seat that the cluster has on this host, or gives it one. */
  take(host: string): Promise<Seat>;
  markAdded(): Promise<void>;
  release(host: string): Promise<void>;
};

function nodeAt({ hosts }: Fleet, seat: Seat): ClusterNode {
  return nodesAt(hosts, [seat])[0] as ClusterNode;
}

/** `away`: hosts that get no order. `fleet tend` makes what they lack. */
function supplyOf(
  fleet: Fleet,
  store: SeatStore,
  settings: Recipe["settings"],
  away: readonly string[],
): NodeSupply {
  const { cluster } = store.seated();
  const shard = (): Shard => clusterIn(fleet, store.seated());
  return {
    shard,
    declared: () => ({ nodes: shard().file.nodes }),
    source: {
      plan: store.plan,
      async create({ id }) {
        const seat = await store.take(id);
        const others = store.seated().seats.filter(({ host }) => !away.includes(host));
        if (!away.includes(id)) {
          await makeNodeAt(fleet, cluster, seat, { settings }, others);
        }
        return nodeAt(fleet, seat);
      },
      markAdded: store.markAdded,
    },
    async destroy({ id }) {
      if (!away.includes(id)) {
        await removeNodeAt(fleet, cluster, id);
      }
      await store.release(id);
    },
  };
}

/** For a drain, which writes the new seats of a cluster before, and gives the old ones up afterwards. */
export function drainSupply(
  fleet: Fleet,
  seated: Seated,
  settings: Recipe["settings"],
  away: readonly string[],
): NodeSupply {
  const unplaced = (): Promise<never> => Promise.reject(new Error("a drain places its nodes beforehand"));
  const store: SeatStore = {
    seated: () => seated,
    plan: unplaced,
    take: async (id) => seated.seats.find(({ host }) => host === id) ?? unplaced(),
    markAdded: async () => undefined,
    release: async () => undefined,
  };
  return supplyOf(fleet, store, settings, away);
}

/** One more seat. A node has the name of its host. */
async function seatFor(
  register: Register,
  { seats }: Seated,
  { id, zone, region, observer }: NodeSpec,
  unfit: readonly string[],
): Promise<Seat> {
  const { hosts, draining } = openFleet(register.fleet);
  const has = seats.map(({ host }) => host);
  if (observer === true) {
    throw bad("a fleet's database has no observers: leave out --observer");
  }
  if (region !== undefined) {
    throw bad("a fleet has one region: leave out --region");
  }
  if (id !== undefined && has.some((host) => host === id)) {
    throw bad(`there is already a node on ${id}: choose another host`);
  }
  const fitting = hosts.filter((host) => (id ?? host.id) === host.id && (zone ?? host.zone) === host.zone);
  if (fitting.length === 0) {
    throw bad('in a fleet, --id names a host, and --zone its zone. No host fits: see "quorate fleet hosts"');
  }
  const others = hosts.filter((host) => !fitting.includes(host)).map((host) => host.id);
  const away = [...others, ...draining, ...unfit];
  const placed = place(hosts, await register.taken(), { nodes: has.length + 1, has, away });
  if (typeof placed === "string") {
    throw cliErrors.error("refused", `${placed}: add or start a host. Nothing was changed`);
  }
  return placed[0] as Seat;
}

/** A drain moves nodes to other hosts, so a policy must not name them. */
function checkPolicy(text: string): void {
  const { policy, options } = parsePolicy(text);
  if (!builtInPolicies.includes(policy) || "leaders" in options || "ineligible" in options) {
    throw bad(`in a fleet, a policy must be built in, and name no nodes: see "quorate policy list"`);
  }
}

async function check(fleet: Fleet, { seats }: Seated, change: MemberChange): Promise<void> {
  const { add = [], remove = [], policy, purge = false } = change;
  if (policy !== undefined) {
    return checkPolicy(policy);
  }
  const drained = seats.find(({ host }) => fleet.draining.includes(host));
  if (drained !== undefined) {
    throw cliErrors.error(
      "refused",
      `first finish the move of its nodes: run "quorate fleet drain ${drained.host}"`,
    );
  }
  if (remove.length > 0 && !purge) {
    throw bad(
      'a host keeps no data of a removed node: add --purge. To empty a host, use "quorate fleet drain"',
    );
  }
  const hosts = [...add, ...remove].map(({ id }) => id);
  const [away] = (await unfitHosts(fleet, hosts)).away;
  if (away !== undefined) {
    throw cliErrors.error(
      "node_unreachable",
      `the host ${away} doesn't answer or can't write: repair it, or run "quorate fleet drain ${away}"`,
    );
  }
}

/** The caller holds the cluster. Its recipe has the number of nodes that a drain keeps, so that changes last. */
export function tenantSupply(register: Register, held: Entry): NodeSupply {
  const { fleet } = register;
  let entry = held;
  // Its name and its limits may change meanwhile.
  const write = async (change: (now: Entry) => Partial<Entry> | Promise<Partial<Entry>>): Promise<void> => {
    entry = await register.write<Entry>(async () => {
      const now = (await register.ofCluster(held.cluster)) ?? entry;
      return { ...now, ...(await change(now)) };
    });
  };
  const seatOn = (id: string): Seat | undefined => entry.seats.find(({ host }) => host === id);
  const store: SeatStore = {
    seated: () => entry,
    async plan(spec) {
      const { away, full } = await unfitHosts(fleet);
      return nodeAt(fleet, await seatFor(register, entry, spec, [...away, ...full]));
    },
    async take(id) {
      if (seatOn(id) === undefined) {
        // Another cluster may have taken the planned slot.
        await write(async (now) => ({ seats: [...now.seats, await seatFor(register, now, { id }, [])] }));
      }
      return seatOn(id) as Seat;
    },
    markAdded: () => write(({ seats, recipe }) => ({ recipe: { ...recipe, nodes: seats.length } })),
    async release(id) {
      await write((now) => {
        const seats = now.seats.filter(({ host }) => host !== id);
        return { seats, recipe: { ...now.recipe, nodes: Math.min(now.recipe.nodes, seats.length) } };
      });
      say(`${id} is no longer part of the cluster; its data is removed`);
    },
  };
  const supply = supplyOf(fleet, store, held.recipe.settings, []);
  const shard = (): Shard => {
    const { file, ...rest } = supply.shard();
    const marked = (node: ClusterNode, at: number): ClusterNode =>
      at < entry.recipe.nodes ? node : { ...node, adding: true };
    return { ...rest, file: { ...file, nodes: file.nodes.map(marked) } };
  };
  return {
    ...supply,
    shard,
    check: (change) => check(fleet, entry, change),
    async begin({ policy }) {
      if (policy !== undefined) {
        await write(({ recipe }) => ({ recipe: { ...recipe, policy } }));
      }
    },
  };
}
