/** What the main thread keeps for each cluster behind the gateway: who leads it, and the leases of its connections. */
import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import type { Logger } from "@quorate/common";
import { useClientAccess } from "@quorate/proto";
import { Leases } from "./budget/leases.ts";
import { NodeLimits } from "./budget/node-limits.ts";
import type { RoomOptions } from "./budget/room.ts";
import type { Config } from "./config.ts";
import { fixedServer, type LeaderSource, type View } from "./route/leader-source.ts";
import { SidecarWatch } from "./route/sidecar-watch.ts";

type Budget = Pick<RoomOptions, "limits" | "wantMore"> & {
  reconfigure(config: Config): void;
  close(): Promise<void>;
};

/** Leases where there are sidecars; without them only the gateway's own limits count. */
export function budgetOf(config: Config, leaders: LeaderSource, log: Logger, changed: () => void): Budget {
  const limits = new NodeLimits(NodeLimits.bufferFor(config.workers), 0);
  const register = ({ leader, followers }: View): void =>
    limits.register([...(leader === undefined ? [] : [leader]), ...followers].map(({ node }) => node));
  register(leaders.view);
  // A new node gets its place before others learn about it.
  const unsubscribe = leaders.subscribe(register);
  const begin = (): Leases =>
    new Leases({
      holder: `${hostname()}-${process.pid}-${randomBytes(4).toString("hex")}`,
      limits,
      sidecars: () => leaders.sidecars?.() ?? new Map(),
      changed,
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
    wantMore: (node) => leases?.wantMore(node),
    reconfigure(fresh) {
      follow(fresh);
      changed();
    },
    async close() {
      unsubscribe();
      await leases?.close();
    },
  };
}

/** `cluster`: home, or another shard. */
export function leadersOf(
  config: Config,
  cluster: Pick<Config, "server" | "sidecars"> = config,
): LeaderSource {
  if (cluster.server !== undefined) {
    return fixedServer(cluster.server.host, cluster.server.port);
  }
  useClientAccess({ tls: config.sidecarTls, tokenFile: config.sidecarTokenFile });
  return new SidecarWatch(cluster.sidecars, `gateway-${process.pid}`);
}

export type OtherShard = Budget & { readonly name: string; readonly leaders: LeaderSource };

/** `changed`: shares of connections have. */
export function otherShardsOf(config: Config, log: Logger, changed: () => void): OtherShard[] {
  return (config.shards ?? []).map((shard) => {
    const { name } = shard;
    const leaders = leadersOf(config, shard);
    const budget = budgetOf(config, leaders, log, changed);
    return {
      ...budget,
      name,
      leaders,
      reconfigure(fresh) {
        budget.reconfigure(fresh);
        leaders.follow?.((fresh.shards?.find((each) => each.name === name) ?? shard).sidecars);
      },
      async close() {
        await budget.close();
        leaders.close();
      },
    };
  });
}
