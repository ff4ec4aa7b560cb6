/**
 * Keeps a node ready to copy logical slots (docs/concepts/failover.md, "Logical slots"): tells Postgres where the leader is whose
 * slots it shall copy, keeps the slot that the copier asks for, and drops slots that workflows have left behind.
 */

import { readFile } from "node:fs/promises";
import { join } from "node:path";
import {
  codeOf,
  type Logger,
  messageOf,
  type PostgresOwner,
  peerNames,
  sendSignal,
  writeDurable,
} from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { Ticker } from "@quorate/common/ticker.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { isOfWorkflow } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { quoteConfigValue } from "@quorate/wire/quote.ts";
import { formatConninfo, type Peer, peerFields, tlsFields } from "../conninfo.ts";
import type { Part } from "../part.ts";
import { followsLeader } from "../roles.ts";
import { leaderConfFile } from "../settings.ts";
import { leaderClient } from "./leader-client.ts";
import { copierSlot, planSlots, type Slot, slotsToDrop } from "./slot-plan.ts";

type SlotSyncOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly status: () => NodeStatus;
  /** The leader that this node was last told to follow. */
  readonly followed: () => Peer | null;
  /** Makes Postgres read its files again. */
  readonly reload: () => void;
  readonly logger: Logger;
};

/**
 * The first check waits this long, because a new leader waits for its followers, and clients wait for the leader. A
 * new backend, a synced file and a reload would hold them up.
 */
const settleMs = 300;
/** Pause between attempts while something can't be done yet. */
const againMs = 2_000;
/** Interval for changes that cause no event, for example when an operator has dropped the copier's slot. */
const pollMs = 30_000;
const timeoutMs = 5_000;
const slotsDatabase = "postgres";

const ownSlots = `select slot_name::text as name, slot_type as kind, failover, synced, active from pg_replication_slots`;
const leadersSlots =
  "select slot_name::text as name from pg_replication_slots where failover and not temporary and invalidation_reason is null";
const copiedSlot = "select from pg_replication_slots where slot_name = $1 and synced and not temporary";
const copier = "select pid from pg_stat_activity where backend_type = 'slotsync worker'";

export class SlotSync implements Part {
  readonly #options: SlotSyncOptions;
  readonly #ticker = new Ticker(pollMs, () => this.#tick());
  #situation = "";
  #ended = false;
  #lastProblem = "";

  constructor(options: SlotSyncOptions) {
    this.#options = options;
  }

  /** The node's role and its leader determine whether there is something to do. */
  noticed(): void {
    const { state, postgres, consistent } = this.#options.status();
    const leader = this.#options.followed();
    const situation = `${state} ${postgres} ${consistent} ${leader?.host}:${leader?.port}`;
    if (situation === this.#situation || this.#ended) {
      return;
    }
    this.#situation = situation;
    this.#ticker.runIn(settleMs);
  }

  /** PostgreSQL's copier sleeps for up to 30 s while no slot changes. The signal wakes it, also to drop a copy. */
  async lacks(name: string): Promise<boolean> {
    if (!followsLeader(this.#options.status())) {
      return false;
    }
    for (const { pid } of await this.#query(copier)) {
      sendSignal(Number(pid), "SIGUSR1");
    }
    return (await this.#query(copiedSlot, [name])).length === 0;
  }

  end(): void {
    this.#ended = true;
    void this.#ticker.stop();
  }

  /** Returns the pause before the next attempt. */
  async #tick(): Promise<number> {
    try {
      const isDone = await this.#poll();
      this.#lastProblem = "";
      return isDone ? pollMs : againMs;
    } catch (error) {
      this.#tell(messageOf(error));
      return againMs;
    }
  }

  /** Much may fail while nodes come and go. It is tried again, and each problem is logged once. */
  #tell(problem: string): void {
    if (problem === this.#lastProblem || this.#ended) {
      return;
    }
    this.#lastProblem = problem;
    this.#options.logger.info({ problem }, "can't take care of logical slots now");
  }

  /** Returns true if all is as it should be, until something changes. */
  async #poll(): Promise<boolean> {
    const { state, postgres, consistent } = this.#options.status();
    if (postgres !== "running" || !consistent || (state !== "leader" && state !== "follower")) {
      return true;
    }
    const { createCopierSlot, blocking } = planSlots(await this.#own());
    if (createCopierSlot) {
      await this.#query("select pg_create_physical_replication_slot($1)", [copierSlot]);
    }
    const leader = state === "follower" ? this.#options.followed() : null;
    if (leader === null) {
      return true;
    }
    if (await this.#nameLeader(leader)) {
      this.#options.reload();
    }
    if (!blocking.some(isOfWorkflow)) {
      return true;
    }
    const dropped = slotsToDrop(blocking, await this.#ofLeader(leader));
    for (const name of dropped) {
      await this.#query("select pg_drop_replication_slot($1)", [name]);
      this.#options.logger.info(
        { slot: name },
        "dropped a workflow's slot from when this node led, because the leader has none of that name",
      );
    }
    return true;
  }

  async #own(): Promise<Slot[]> {
    return (await this.#query(ownSlots)) as Slot[];
  }

  #query(sql: string, values: readonly string[] = []): Promise<Record<string, unknown>[]> {
    const { paths, config } = this.#options;
    return localQuery({ socketDirectory: paths.run, port: config.ports.postgres }, sql, {
      values,
      statementTimeoutMs: timeoutMs,
      applicationName: "quorate slots",
    });
  }

  async #ofLeader(leader: Peer): Promise<Set<string>> {
    const client = leaderClient(this.#options.config, leader, {
      database: slotsDatabase,
      statement_timeout: timeoutMs,
    });
    await client.connect();
    try {
      const { rows } = await client.query<{ name: string }>(leadersSlots);
      return new Set(rows.map(({ name }) => name));
    } finally {
      await client.end().catch(() => undefined);
    }
  }

  /**
   * Writes the leader's address for PostgreSQL's slot sync worker, and returns true if it has changed. Streaming
   * doesn't use it, because its source comes over the control socket.
   */
  async #nameLeader(leader: Peer): Promise<boolean> {
    const { config, paths, owner } = this.#options;
    const conninfo = formatConninfo({
      ...peerFields(leader, peerNames.lastOf(leader.host)),
      user: config.replication.user,
      dbname: slotsDatabase,
      passfile: paths.passFile,
      application_name: `${config.node.id}_slots`,
      connect_timeout: "3",
      tcp_user_timeout: "5000",
      ...tlsFields(config.tls === undefined ? undefined : paths.tls),
    });
    const text = `# Written by the sidecar: whose logical slots are copied here.\nprimary_conninfo = ${quoteConfigValue(conninfo)}\n`;
    const file = join(paths.data, leaderConfFile);
    const before = await readFile(file, "utf8").catch((error: unknown) => {
      if (codeOf(error) === "ENOENT") {
        return "";
      }
      throw error;
    });
    if (before === text) {
      return false;
    }
    await writeDurable(file, text, owner === undefined ? {} : { owner });
    return true;
  }
}
