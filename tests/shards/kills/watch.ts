/** Follows the leaders of all shards, and measures how long transactions stay prepared while all shards are up. */

import { poll, sleep } from "@quorate/common";
import { SidecarWatch } from "@quorate/gateway/route/sidecar-watch.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { parseName } from "@quorate/sharding/resolve.ts";
import pg from "pg";

export const mostInDoubtMs = 5_000;
export const patiently = { timeoutMs: 180_000 } as const;
const lookMs = 200;

const preparedSql = `select extract(epoch from clock_timestamp())::float8 * 1000 as "nowMs",
  (select json_object_agg(gid, extract(epoch from prepared) * 1000) from pg_prepared_xacts) as prepared`;
type Look = { readonly nowMs: number; readonly prepared: Record<string, number> | null };

export class Watch {
  /** For each branch that was seen prepared, the longest time. It ends at the first look that doesn't find the branch. */
  readonly inDoubtMs = new Map<string, number>();
  /** By a transaction's id: until when the test has kept its resolver from working. */
  readonly hinderedUntilMs = new Map<string, number>();
  readonly #cluster: ShardedCluster;
  readonly #sidecars = new Map<string, SidecarWatch>();
  readonly #pools = new Map<string, pg.Pool>();
  readonly #prepared = new Map<string, Record<string, number>>();
  #outages = 0;
  #up: { readonly terms: string; readonly sinceMs: number } | undefined;
  /** Losses of a leader that the test hasn't caused. */
  #unplanned = 0;
  #ended = false;

  constructor(cluster: ShardedCluster) {
    this.#cluster = cluster;
    for (const name of cluster.names) {
      const addresses = cluster
        .shard(name)
        .open.file.nodes.map(({ host, ports }) => ({ host, grpcPort: ports.grpc }));
      const sidecars = new SidecarWatch(addresses, "kills");
      this.#sidecars.set(name, sidecars);
      sidecars.subscribe(() => this.#judge());
      void this.#follow(name);
    }
  }

  get unplanned(): number {
    return this.#unplanned;
  }

  view(shard: string): SidecarWatch["view"] {
    return (this.#sidecars.get(shard) as SidecarWatch).view;
  }

  /** All are up as soon as each shard has a leader. The killed node needn't be back. */
  #judge(): void {
    const all = this.#cluster.names.map((name) => this.#sidecars.get(name)?.view.leader?.term);
    const terms = this.#outages > 0 || all.includes(undefined) ? undefined : String(all);
    if (terms !== this.#up?.terms) {
      this.#unplanned += Number(this.#up !== undefined && this.#outages === 0);
      this.#up = terms === undefined ? undefined : { terms, sinceMs: Date.now() };
    }
  }

  /** Returns what ends it. */
  outage(): () => void {
    this.#outages++;
    this.#judge();
    return () => {
      this.#outages--;
      this.#judge();
    };
  }

  async untilUp(): Promise<void> {
    await poll(() => this.#up, { what: "a leader on each shard", ...patiently });
  }

  /** Until all that is prepared now has been finished. */
  async untilResolved(): Promise<void> {
    const all = async () => {
      const looks = this.#cluster.names.map((name) => this.query<Look>(name, preparedSql));
      return (await Promise.all(looks)).flatMap(([look]) => Object.keys(look?.prepared ?? {}));
    };
    const old = await poll(() => all().catch(() => undefined), { what: "all leaders", ...patiently });
    const left = () => old.filter((name) => [...this.#prepared.values()].some((each) => name in each));
    const resolved = async () =>
      left().length === 0 && !(await all().catch(() => old)).some((name) => old.includes(name));
    await poll(resolved, {
      what: "the resolvers",
      ...patiently,
      intervalMs: lookMs,
      seen: () => String(left()),
    });
  }

  /** Superusers on that shard's leader. They answer also while it has no quorum. */
  pool(shard: string): pg.Pool {
    const node = this.view(shard).leader?.node;
    if (node === undefined) {
      throw new Error(`${shard} has no leader`);
    }
    let pool = this.#pools.get(node);
    if (pool === undefined) {
      const options = `-c quorate.control=on -c quorate.read_proof=none ${oneShard}`;
      pool = new pg.Pool({ ...this.#cluster.shard(shard).superuser(node), options, idleTimeoutMillis: 0 });
      pool.on("error", () => undefined);
      pool.on("connect", (client) => client.on("error", () => undefined));
      this.#pools.set(node, pool);
    }
    return pool;
  }

  async query<Row>(shard: string, text: string, values: unknown[] = []): Promise<Row[]> {
    return (await this.pool(shard).query({ name: text.slice(0, 60), text, values })).rows;
  }

  async #follow(shard: string): Promise<void> {
    while (!this.#ended) {
      const [look] = await this.query<Look>(shard, preparedSql).catch(() => []);
      if (look !== undefined) {
        for (const [name, preparedMs] of Object.entries({ ...this.#prepared.get(shard), ...look.prepared })) {
          const hinderedMs = this.hinderedUntilMs.get(parseName(name)?.id ?? "") ?? 0;
          const sinceMs = Math.max(preparedMs, hinderedMs, this.#up?.sinceMs ?? Infinity);
          this.inDoubtMs.set(name, Math.max(this.inDoubtMs.get(name) ?? 0, Math.round(look.nowMs - sinceMs)));
        }
        this.#prepared.set(shard, look.prepared ?? {});
      }
      await sleep(lookMs);
    }
  }

  close(): void {
    this.#ended = true;
    for (const sidecars of this.#sidecars.values()) {
      sidecars.close();
    }
    for (const pool of this.#pools.values()) {
      pool.end().catch(() => undefined);
    }
  }
}
