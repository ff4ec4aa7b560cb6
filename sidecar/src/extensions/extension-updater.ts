/** Keeps the extensions and built-in roles of a cluster up to date, while this node leads it (docs/upgrade.md). */

import { hostPort, type Logger, messageOf } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { Ticker } from "@quorate/common/ticker.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";
import type { Part } from "../part.ts";
import type { ShardService } from "../shards/shard-service.ts";
import { builtInRoles, type RolesConfig } from "./built-in-roles.ts";
import { type Catalog, openCatalog } from "./catalog-session.ts";
import { type Outcome, type PeerLibrary, UpdateRounds } from "./update-rounds.ts";

export type UpdaterOptions = {
  readonly config: RolesConfig;
  readonly postgres: LocalServer;
  /** It has a `hold` during an upgrade in place. */
  readonly node: { status(): NodeStatus; readonly hold: string | undefined };
  /** Observers are only in the record. */
  readonly recordStore: { readonly record: ClusterRecord };
  /** Undefined: this cluster is no shard. */
  readonly shard: () => Pick<ShardService, "letHomeSkipIds"> | undefined;
  readonly logger: Logger;
};

/** The first round waits this long, because a new leader has more urgent work. On a shard, clients may wait for it. */
const settleMs = 500;
const askTimeoutMs = 3_000;
/** A tick without new WAL costs no query. */
const pollMs = 15_000;
/** Rounds continue for this many ticks after a write, because statistics come up to 10 s after the commit. */
const looksAfterWrite = 2;
const maxPauseMs: Record<Exclude<Outcome, "done">, number> = {
  waits: 10_000,
  busy: 60_000,
  fails: 3_600_000,
  closed: 250,
};
const hurryAfterMs = 5_000;

async function peerLibraries(options: UpdaterOptions): Promise<PeerLibrary[]> {
  const { node, ruleset } = options.node.status();
  const addresses = new Map([
    ...options.recordStore.record.nodes.map(
      ({ id, host, ports }) => [id, hostPort(host, ports.grpc)] as const,
    ),
    ...peerAddresses(ruleset?.text).map(({ id, grpc }) => [id, grpc] as const),
  ]);
  addresses.delete(node);
  const ask = (address: string): Promise<PeerLibrary["version"]> =>
    manage(address, "describe", {}, askTimeoutMs).then(
      ({ versions }) => versions.sql ?? null,
      () => undefined,
    );
  return await Promise.all(
    [...addresses].map(async ([id, address]) => ({ id, version: await ask(address) })),
  );
}

/** Runs the update rounds during one term, in one run of Postgres. */
class Leadership {
  readonly key: string;
  readonly #options: UpdaterOptions;
  readonly #rounds: UpdateRounds;
  readonly #ticker = new Ticker(pollMs, () => this.#run());
  #catalog: Catalog | undefined;
  #last: { readonly outcome: Outcome; readonly atMs: number; readonly problem?: string } | undefined;
  #tries = 0;
  #wal = { lsn: 0n, quietLooks: 0 };
  #isRunning = false;
  #hasEnded = false;

  constructor(key: string, options: UpdaterOptions) {
    this.key = key;
    this.#options = options;
    this.#rounds = new UpdateRounds({
      roles: () => builtInRoles(options.config),
      peers: () => peerLibraries(options),
      letHomeSkipIds: (...call) =>
        options.shard()?.letHomeSkipIds(...call) ?? Promise.reject(new Error("home is not known yet")),
      nowMs: () => performance.now(),
      logger: options.logger,
    });
    this.#ticker.start(options.shard() === undefined ? settleMs : 0);
  }

  get outcome(): Outcome | undefined {
    return this.#last?.outcome;
  }

  get warnings(): string[] {
    const problem = this.#tries > 2 ? this.#last?.problem : undefined;
    return [
      ...this.#rounds.warnings,
      ...(problem === undefined ? [] : [`the extensions can't be checked: ${problem}`]),
    ];
  }

  hurry(): void {
    const last = this.#last;
    const isDue =
      last !== undefined && last.outcome !== "done" && performance.now() - last.atMs > hurryAfterMs;
    if (isDue && !this.#isRunning && !this.#hasEnded) {
      this.#ticker.runIn(0);
    }
  }

  end(): void {
    this.#hasEnded = true;
    void this.#ticker.stop();
    void this.#catalog?.end();
  }

  #mayWork(): boolean {
    const { quiesced, sleep } = this.#options.node.status();
    return !this.#hasEnded && !quiesced && sleep !== "draining" && this.#options.node.hold === undefined;
  }

  #isIdle(): boolean {
    const lsn = this.#options.node.status().commitLsn ?? 0n;
    this.#wal = { lsn, quietLooks: lsn === this.#wal.lsn ? this.#wal.quietLooks + 1 : 0 };
    return (
      this.outcome === "done" && this.#wal.quietLooks >= looksAfterWrite && !this.#rounds.hasUnseenWrites
    );
  }

  /** Returns the pause before the next round. */
  async #run(): Promise<number> {
    if (!this.#mayWork() || this.#isIdle()) {
      return this.outcome === "done" ? pollMs : 1_000;
    }
    this.#isRunning = true;
    try {
      this.#catalog = await openCatalog(this.#options.postgres);
      const outcome = await this.#rounds.run(this.#catalog, () => this.#mayWork());
      // An interrupted round hasn't seen all databases.
      this.#last = { outcome: this.#mayWork() ? outcome : "busy", atMs: performance.now() };
    } catch (error) {
      this.#last = { outcome: "busy", atMs: performance.now(), problem: messageOf(error) };
    }
    await this.#catalog?.end();
    this.#catalog = undefined;
    this.#isRunning = false;
    const { outcome } = this.#last;
    this.#tries = outcome === "done" ? 0 : this.#tries + 1;
    return outcome === "done" ? pollMs : Math.min(500 * 2 ** this.#tries, maxPauseMs[outcome]);
  }
}

export class ExtensionUpdater implements Part {
  readonly #options: UpdaterOptions;
  #leadership: Leadership | undefined;
  #hasEnded = false;

  constructor(options: UpdaterOptions) {
    this.#options = options;
  }

  noticed(): void {
    const { state, postgres, term, pid } = this.#options.node.status();
    const key =
      state === "leader" && postgres === "running" && !this.#hasEnded ? `${term} ${pid}` : undefined;
    if (key !== this.#leadership?.key) {
      this.#leadership?.end();
      this.#leadership = key === undefined ? undefined : new Leadership(key, this.#options);
    }
  }

  /** A cluster stays awake for the first round, however short its wakes are, and for no later one. */
  get isInFirstRound(): boolean {
    return this.#leadership !== undefined && this.#leadership.outcome === undefined;
  }

  keepsAwake(): string | undefined {
    return this.isInFirstRound ? "the extensions are being checked" : undefined;
  }

  /** Whoever asks may just have fixed something, so an update that waits is tried again. */
  describe(): { readonly updates: "done" | "pending" | undefined; readonly warnings: string[] } {
    const leadership = this.#leadership;
    leadership?.hurry();
    return {
      updates: leadership && (leadership.outcome === "done" ? "done" : "pending"),
      warnings: leadership?.warnings ?? [],
    };
  }

  end(): void {
    this.#hasEnded = true;
    this.noticed();
  }
}
