/**
 * Restarts a follower whose limits no longer fit its leader's. PostgreSQL stops replay at a record with higher ones, and
 * notes them in pg_control. Lower ones are taken, too: otherwise this node would raise them again when it leads.
 * To lower them, one follower restarts with the lower value, which is written into its pg_control, and takes over.
 */

import { lsnOf } from "@quorate/backup/wal-archive.ts";
import { messageOf, poll } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { replayDelayOf } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { higherThan } from "./limits.ts";

/** A restart that would hold up commits first waits this long for an absent node to come back. */
const patienceMs = 20_000;
/** If the leader hands out no turns, the nodes restart this far apart. */
const staggerMs = 10_000;
const askMs = 2_000;
const lowerAgainMs = 600_000;
export const checkpointMs = 3_600_000;

const streams = ({ state, receiver }: NodeStatus): boolean =>
  state === "follower" && receiver?.state === "streaming";

const leaderAddress = ({ ruleset, leader }: NodeStatus): string =>
  peerAddresses(ruleset?.text).find(({ id }) => id === leader)?.grpc ?? "";

/**
 * Makes a checkpoint, so that the next start replays nothing from before it. A follower first waits for the leader's
 * checkpoint at `after`. Returns the position of this node's checkpoint.
 */
export async function checkpoint(node: SidecarNode, after?: string, signal?: AbortSignal): Promise<string> {
  if (after !== undefined) {
    const what = `${node.status().node} to replay its leader's checkpoint`;
    const progress = (): bigint => node.status().appliedLsn ?? 0n;
    await poll(() => progress() > lsnOf(after), {
      what,
      progress,
      timeoutMs: 120_000,
      intervalMs: 50,
      ...(signal && { signal }),
    });
  }
  const { dir, ports } = node.config;
  const [row] = await localQuery(
    { socketDirectory: nodePaths(dir).run, port: ports.postgres },
    "checkpoint; select checkpoint_lsn from pg_control_checkpoint()",
    { applicationName: "quorate sidecar", options: ownSession, statementTimeoutMs: checkpointMs },
  );
  return String(row?.["checkpoint_lsn"]);
}

export class LimitSync {
  readonly #node: SidecarNode;
  #applied: NodeStatus["appliedLsn"] = null;
  #standing: { readonly run: number; readonly sinceMs: number } | undefined;
  /** The situation in which there was nothing more to lower. */
  #lowered = "";
  #isBusy = false;
  #isEnded = false;

  constructor(node: SidecarNode) {
    this.#node = node;
  }

  end(): void {
    this.#isEnded = true;
  }

  /** Is called about every second. It reads no file while replay advances or has nothing to do. */
  look(status: NodeStatus, { version, previousSettings }: ClusterRecord): void {
    const { postgres, inRecovery, appliedLsn, flushedLsn, term, ruleset } = status;
    const stands =
      (appliedLsn === this.#applied || status.state === "elected") && (appliedLsn ?? 0n) < (flushedLsn ?? 0n);
    this.#applied = appliedLsn;
    if (this.#isBusy || postgres !== "running" || !inRecovery) {
      return;
    }
    const situation = `${version} ${term} ${Math.floor(performance.now() / lowerAgainMs)}`;
    // A leader logs its limits before the ruleset of its term. During a rollout, the command restarts the nodes.
    const knowsLeaders = streams(status) && ruleset?.recordedAt?.term === term && previousSettings === null;
    if (stands) {
      this.#work(this.#raise());
    } else if (knowsLeaders && situation !== this.#lowered && replayDelayOf(status) === 0) {
      this.#lowered = situation;
      this.#work(this.#lower());
    }
  }

  #work(work: Promise<void>): void {
    this.#isBusy = true;
    work
      .catch((error: unknown) =>
        this.#node.logger.warn(`can't take the leader's limits: ${messageOf(error)}`),
      )
      .finally(() => {
        this.#isBusy = false;
      });
  }

  async #raise(): Promise<void> {
    const { tuning, supervisor } = this.#node;
    const { run } = supervisor;
    const logged = await tuning.logged();
    const names = Object.keys(logged).length === 0 ? [] : higherThan(logged, await tuning.running());
    if (names.length === 0) {
      return;
    }
    if (this.#standing?.run !== run) {
      this.#standing = { run, sinceMs: performance.now() };
    }
    const waitedMs = performance.now() - this.#standing.sinceMs;
    const status = this.#node.status();
    const place = peerAddresses(status.ruleset?.text).findIndex(({ id }) => id === status.node);
    // No commit waits for a node that doesn't stream. A candidate is one: it can't end its recovery.
    if (
      !streams(status) ||
      (await this.#askTurn(waitedMs > patienceMs).catch(() => waitedMs > place * staggerMs))
    ) {
      await this.#restart(run, `replay needs ${names.map((name) => `${name} = ${logged[name]}`).join(", ")}`);
    }
  }

  async #lower(): Promise<void> {
    const { tuning, supervisor } = this.#node;
    const { run } = supervisor;
    const isKnown = Object.keys(await tuning.logged()).length > 0;
    const names = isKnown ? higherThan(await tuning.running(), await tuning.next()) : [];
    if (names.length === 0) {
      return;
    }
    await checkpoint(
      this.#node,
      await manage(leaderAddress(this.#node.status()), "checkpoint", {}, checkpointMs),
    );
    await poll(() => this.#isEnded || supervisor.run !== run || this.#askTurn(false), {
      what: "its turn to restart",
      timeoutMs: 2 * patienceMs,
      intervalMs: 1_000,
    });
    if (streams(this.#node.status())) {
      await this.#restart(run, `the cluster has lowered ${names.join(", ")}`);
    }
  }

  #askTurn(insists: boolean): Promise<boolean> {
    const status = this.#node.status();
    return manage(leaderAddress(status), "restartTurn", { node: status.node, insists }, askMs);
  }

  async #restart(run: number, why: string): Promise<void> {
    const { supervisor, logger, hold, sleep } = this.#node;
    const isWanted = !this.#isEnded && hold === undefined && !sleep.isSuspended;
    if (isWanted && supervisor.run === run && supervisor.phase === "running") {
      logger.info(`restarting Postgres: ${why}`);
      await supervisor.restart("fast", run);
    }
  }
}
