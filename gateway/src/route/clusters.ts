/** What the main thread keeps for each cluster behind the gateway: who leads it, and the leases of its connections. */
import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import type { Logger } from "@quorate/common";
import { useClientAccess } from "@quorate/proto";
import type { BudgetOptions } from "../budget/connection-budget.ts";
import { Leases } from "../budget/leases.ts";
import { NodeLimits } from "../budget/node-limits.ts";
import type { Config } from "../config/config.ts";
import { slowPathOf } from "../transport/slow-path.ts";
import { type Answerer, anyNode, fixedServer, type LeaderSource, type View } from "./leader-source.ts";
import { SidecarWatch, usualManner } from "./sidecar-watch.ts";

type Budget = Pick<BudgetOptions, "limits" | "wantMore"> & {
  reconfigure(config: Config): void;
  tick(): void;
  close(): Promise<void>;
};

/** Leases where there are sidecars; without them only the gateway's own limits count. */
export function budgetOf(
  config: Config,
  leaders: LeaderSource,
  log: Logger,
  changed: () => void,
  frugal = false,
): Budget {
  const limits = new NodeLimits(NodeLimits.bufferFor(config.workers), 0);
  const register = ({ leader, followers }: View): void =>
    limits.register([...(leader === undefined ? [] : [leader]), ...followers].map(({ node }) => node));
  register(leaders.view);
  // A new node gets its place before others learn about it.
  const unsubscribe = leaders.subscribe(register);
  const begin = (): Leases =>
    new Leases({
      holder: `${hostname()}-${process.pid}-${randomBytes(4).toString("hex")}`,
      slowPath: slowPathOf(config),
      limits,
      sidecars: () => leaders.sidecars?.() ?? new Map(),
      isSuspended: () => leaders.view.suspended === true,
      changed,
      frugal,
      log,
    });
  let leases: Leases | undefined;
  const follow = ({ budget: { lease, unleased } }: Config): void => {
    const leased = lease && leaders.sidecars !== undefined;
    limits.unleased = leased ? unleased : Number.POSITIVE_INFINITY;
    if (leased) {
      leases ??= begin();
    } else if (leases !== undefined) {
      void leases.close();
      leases = undefined;
      limits.endShares();
    }
  };
  follow(config);
  return {
    limits,
    wantMore: (node) => (node === anyNode ? leaders.wake?.() : leases?.wantMore(node)),
    tick: () => leases?.tick(),
    reconfigure(fresh) {
      follow(fresh);
      changed();
    },
    async close() {
      unsubscribe();
      const last = leases;
      leases = undefined;
      await last?.close();
    },
  };
}

/** A node's own gateway is named after the node. The process id tells it from the one that it takes over from. */
export const gatewayName = ({ home }: Pick<Config, "home">): string => `${home ?? hostname()}/${process.pid}`;

/** `cluster`: home, or another shard. Only home's sidecars get an `answer`. */
export function leadersOf(
  config: Config,
  cluster: Pick<Config, "server" | "sidecars" | "upgrade"> = config,
  answer?: Answerer["answer"],
): LeaderSource {
  if (cluster.server !== undefined) {
    return fixedServer(cluster.server.host, cluster.server.port);
  }
  useClientAccess({ tls: config.sidecarTls, tokenFile: config.sidecarTokenFile });
  // A node's own gateway is told by its sidecar.
  const withTopology = cluster === config && (config.home ?? config.fleet) === undefined;
  return new SidecarWatch(
    cluster.sidecars,
    `gateway-${process.pid}`,
    cluster.upgrade,
    // A follower's lag is judged from the statuses of two nodes, so their errors must be small beside its limit.
    { ...usualManner, progressBytes: Math.min(Math.floor(config.reads.mostLagBytes / 8), 2 ** 30) },
    withTopology,
    answer && { name: gatewayName(config), answer },
  );
}

export type OtherShard = Budget & { readonly name: string; readonly leaders: LeaderSource };

/** The shards besides home, as the configuration names them now. */
export class OtherShards {
  readonly #log: Logger;
  readonly #changed: () => void;
  #all: readonly OtherShard[] = [];

  /** `changed`: shares of connections have. */
  constructor(config: Config, log: Logger, changed: () => void) {
    this.#log = log;
    this.#changed = changed;
    this.reconfigure(config);
  }

  get all(): readonly OtherShard[] {
    return this.#all;
  }

  reconfigure(config: Config): void {
    const before = this.#all;
    this.#all = (config.shards ?? []).map((shard) => {
      const known = before.find(({ name }) => name === shard.name);
      known?.reconfigure(config);
      known?.leaders.follow?.(shard.sidecars);
      // Without its identifier no node counts, because one of the old shard might answer.
      const upgrade = config.upgrade && {
        ...config.upgrade,
        systemIdentifier: config.upgrade.shards?.[shard.name] ?? "",
      };
      return known ?? this.#open(config, shard.name, leadersOf(config, { ...shard, upgrade }));
    });
    for (const gone of before.filter((each) => !this.#all.includes(each))) {
      void gone.close();
    }
  }

  #open(config: Config, name: string, leaders: LeaderSource): OtherShard {
    const budget = budgetOf(config, leaders, this.#log, this.#changed);
    return { ...budget, name, leaders, close: () => budget.close().finally(() => leaders.close()) };
  }

  async close(): Promise<void> {
    await Promise.all(this.#all.map((each) => each.close()));
  }
}
