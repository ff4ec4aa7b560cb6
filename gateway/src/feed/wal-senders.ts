/** The replication connections of one sharded session. They belong to no pool, and are opened when a command needs them. */
import { sleep } from "@quorate/common";
import type { ShardName } from "@quorate/sharding";
import type { Pool } from "../backend/pool.ts";
import type { Clients, SessionSpec } from "../cluster/clients.ts";
import type { Shared } from "../cluster/shared.ts";
import { failure } from "../shards/connections/messages.ts";
import type { ShardSessions } from "../shards/connections/shard-sessions.ts";
import { feedSetting, isSet, oneShardSetting } from "./login.ts";
import { WalSender } from "./wal-sender.ts";

/** They override the session's. A server gives a lost gateway's slot to the next one after `wal_sender_timeout`. */
const ofFeeds = Object.entries({
  [oneShardSetting]: "on",
  default_transaction_isolation: "read committed",
  statement_timeout: "0",
  idle_session_timeout: "0",
  wal_sender_timeout: "15s",
});

/** No shard has this name. */
const passing = "";
const lookEveryMs = 100;

export class WalSenders {
  readonly #spec: SessionSpec;
  readonly #pool: Pool;
  readonly #shardSessions: ShardSessions;
  readonly #clientsOf: (shard: ShardName) => Clients;
  readonly #open = new Map<string, WalSender>();
  #staysOpen = false;

  constructor(
    spec: SessionSpec,
    pool: Pool,
    shardSessions: ShardSessions,
    clientsOf: (shard: ShardName) => Clients,
  ) {
    this.#spec = spec;
    this.#pool = pool;
    this.#shardSessions = shardSessions;
    this.#clientsOf = clientsOf;
  }

  /** Home's. */
  get shared(): Shared {
    return this.#clientsOf(this.#shardSessions.home).shared;
  }

  /** The client has a replication connection. */
  get replicates(): boolean {
    return this.#spec.replicates !== undefined;
  }

  /** See `feedSetting`. */
  get saysFeed(): boolean {
    const { replicates } = this.#spec;
    return replicates !== undefined && isSet(replicates.settings, feedSetting);
  }

  /** For feeds: no guard refuses it one shard's changes. It waits for a leader as a statement does, or until `check` throws. */
  async of(shard: ShardName, check: () => void): Promise<WalSender> {
    return this.#reach(shard, shard, check);
  }

  /** For the client's commands about other slots. */
  async forPassing(check: () => void): Promise<WalSender> {
    return this.#reach(passing, this.#shardSessions.home, check);
  }

  async #reach(key: string, shard: ShardName, check: () => void): Promise<WalSender> {
    const known = this.#open.get(key);
    if (known?.isOver === false) {
      return known;
    }
    const clients = this.#clientsOf(shard);
    const { leaders } = clients.shared.options;
    for (let waitedMs = 0; leaders.view.leader === undefined; waitedMs += lookEveryMs) {
      if (waitedMs > this.#pool.limits.waitMs) {
        throw failure({ code: "57P03", message: `no node leads shard ${shard}` });
      }
      check();
      await sleep(lookEveryMs);
    }
    const { database, user, keys } = this.#pool.account;
    const parameters = new Map([
      ...[...this.#shardSessions.settings.values].filter(([name]) => !name.startsWith("quorate.")),
      ...(key === passing ? [] : ofFeeds),
      ...Object.entries({ user, database, replication: "database" }),
    ]);
    const sender = new WalSender({ shard, clients, endpoint: leaders.view.leader, parameters, keys });
    this.#open.set(key, sender);
    await sender.opened;
    return sender;
  }

  /** A temporary slot ends with its connection, and so does a snapshot that home has exported. */
  keepOpen(): void {
    this.#staysOpen = true;
  }

  /** After each command: a server has few of them. */
  release(): void {
    void (!this.#staysOpen && this.close());
  }

  cancel(): void {
    for (const sender of this.#open.values()) {
      sender.cancel();
    }
  }

  close(): void {
    for (const sender of this.#open.values()) {
      sender.close();
    }
    this.#open.clear();
  }
}
