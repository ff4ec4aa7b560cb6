/**
 * Keeps space free on the node's disk (docs/production.md). It reports the free space, gives up WAL that nobody needs,
 * holds the reserve, and tells the leader if this follower has little space. Postgres measures its own disk, and is
 * the one that refuses writes.
 */
import { readdir } from "node:fs/promises";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { Ticker } from "@quorate/common/ticker.ts";
import { formatLsn, type NodeId } from "@quorate/consensus";
import { type DiskReport, diskLevels, type NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";
import { type ControlStatus, emptyResultSchema } from "../control-protocol.ts";
import type { SidecarNodeOptions } from "../node-options.ts";
import type { Supervisor } from "../supervisor.ts";
import type { NodeTuning } from "../tuning/node-tuning.ts";
import { allowanceOf, type FollowerRoom } from "./followers-room.ts";
import {
  bytesOfSetting,
  canCheckpoint,
  defaultMinFreeBytes,
  extraWal,
  levelOf,
  limitsWal,
  minFreeSetting,
  reserveBytesOf,
  reserveStep,
  type Space,
  walForMembers,
} from "./limits.ts";
import { MembersWal } from "./members-wal.ts";
import { type Reserve, releaseReserve, reserveOf, spaceAt, takeReserve } from "./reserve.ts";

/** This interval applies while WAL arrives at a follower that has little space. */
const hurriedMs = 400;
const usualMs = 1_000;
const idleMs = 5_000;
const tellIdleMs = 4_000;
const reportHoldsMs = 12_000;
/**
 * Below this much free space a follower reports to its leader, so that the leader knows before a fast writer can use
 * it all.
 */
const tellBelowBytes = (minFreeBytes: number): number => Math.max(4 * minFreeBytes, 2 ** 30);
const askMs = 2_000;
const firstCheckpointPauseMs = 2_000;
const maxCheckpointPauseMs = 30_000;
const checkpointTimeoutMs = 600_000;
/**
 * The reserve is checked again at this interval, because a person or another node of a fleet's host may have released
 * it.
 */
const reserveCheckMs = 60_000;

/** What the monitor needs of its `SidecarNode`. */
interface MonitoredNode {
  readonly tuning: NodeTuning;
  readonly control: Pick<ControlStatus, "state" | "minFreeBytes"> | null;
  readonly supervisor: Pick<Supervisor, "connection">;
  readonly watchers: { publish(): void };
  status(): NodeStatus;
  loadSettings(): Promise<void>;
}

type Measured = { readonly directory: string; readonly space: Space; readonly minFreeBytes: number };

/** The configured minimum suits the disk of the data. Another disk may be much smaller, so its minimum is capped. */
function otherDisk(directory: string, space: Space, minFreeBytes: number): Measured {
  return { directory, space, minFreeBytes: Math.min(minFreeBytes, Math.floor(space.totalBytes / 16)) };
}

export class DiskSpaceMonitor {
  readonly #node: MonitoredNode;
  readonly #options: SidecarNodeOptions;
  /** A directory that can't be read is reported by the parts that need it, so a failure is ignored here. */
  readonly #ticker = new Ticker(usualMs, () => this.#poll().catch(() => undefined));
  #report: DiskReport | undefined;
  #tablespaces: readonly Measured[] = [];
  #position: bigint | null = null;
  #minimum = { bytes: undefined as number | undefined, untilMs: 0 };
  #reserve: Reserve | undefined;
  #reserveDueMs = 0;
  /** This is what the leader was told last. It is undefined if the leader believes that there is plenty of space. */
  #told: { readonly atMs: number; readonly isShort: boolean; readonly term: number } | undefined;
  #followers: readonly (FollowerRoom & { readonly atMs: number })[] = [];
  #hasAllowance = false;
  #refusedFor: readonly NodeId[] = [];
  readonly #members = new MembersWal();
  /** Undefined until the members have been asked. */
  #membersLackBytes: number | undefined;
  /** The `neededWalBytes` that Postgres has loaded, or null if it keeps WAL as usual. */
  #loadedWalLimit: number | null = null;
  #checkpoints = { dueMs: 0, pauseMs: firstCheckpointPauseMs };
  /** These have the names of the background tasks that are under way, and of those that failed last time. */
  readonly #running = new Set<string>();
  readonly #failures = new Set<string>();

  constructor(node: MonitoredNode, options: SidecarNodeOptions) {
    this.#node = node;
    this.#options = options;
  }

  /** Undefined while the node is suspended, or the disk hasn't been measured. */
  get report(): DiskReport | undefined {
    return this.#ticker.isStarted ? this.#report : undefined;
  }

  start(): void {
    this.#ticker.runIn(0);
  }

  stop(): void {
    void this.#ticker.stop();
    this.#members.rest();
  }

  /** Checks at once, because something has changed that can't wait for the next tick. */
  hurry(): void {
    if (this.#ticker.isStarted) {
      this.#ticker.runIn(0);
    }
  }

  /** The leader notes what a follower has reported. Null means that the follower has plenty of space again. */
  noteFollower(node: NodeId, room: Omit<FollowerRoom, "node"> | null): void {
    const others = this.#followers.filter((each) => each.node !== node);
    this.#followers = room === null ? others : [...others, { ...room, node, atMs: performance.now() }];
    this.hurry();
  }

  /** Returns the pause before the next check, unless that is the usual one. */
  async #poll(): Promise<number | undefined> {
    const { paths } = this.#options;
    const walDirectory = path.join(paths.data, "pg_wal");
    const [root, data, wal] = await Promise.all([
      spaceAt(paths.root),
      spaceAt(paths.data).catch(() => undefined),
      spaceAt(walDirectory).catch(() => undefined),
    ]);
    const chosenBytes = await this.#chosenMinimum();
    if (!this.#ticker.isStarted) {
      return undefined;
    }
    const space = data ?? root;
    const minFreeBytes = chosenBytes ?? defaultMinFreeBytes(space.totalBytes);
    const disks: Measured[] = [{ directory: data ? paths.data : paths.root, space, minFreeBytes }];
    // A disk of the same size may still be another one. If it is the same, it is never worse than the first.
    if (wal !== undefined) {
      disks.push(otherDisk(walDirectory, wal, minFreeBytes));
    }
    this.#begin("measure the tablespaces", () => this.#measureTablespaces(minFreeBytes));

    const status = this.#node.status();
    this.#limitWal(status, disks, root.totalBytes);
    const hasMoved = status.flushedLsn !== this.#position;
    this.#position = status.flushedLsn;
    this.#limitForFollowers(status, space.freeBytes - minFreeBytes);
    const report = this.#publish(disks);
    this.#keepReserve(root, status);
    this.#tellLeader(status, report, hasMoved);
    // On a disk that is completely full, the reserve has to be released first.
    if (canCheckpoint(space)) {
      this.#giveUpWal(status, report);
    }

    if (hasMoved && this.#told !== undefined) {
      return hurriedMs;
    }
    const isTight = report.level === "short" || report.freeBytes < tellBelowBytes(report.minFreeBytes);
    return hasMoved || isTight || this.#followers.length > 0 ? undefined : idleMs;
  }

  /** Returns the minimum of free space that Postgres works with, if one is configured. */
  async #chosenMinimum(): Promise<number | undefined> {
    const { control } = this.#node;
    if (control !== null) {
      return control.minFreeBytes;
    }
    if (performance.now() >= this.#minimum.untilMs) {
      const bytes = bytesOfSetting((await this.#node.tuning.configured())[minFreeSetting]);
      this.#minimum = { bytes, untilMs: performance.now() + idleMs };
    }
    return this.#minimum.bytes;
  }

  /** This runs in the background, because a tablespace may be on a mount that hangs. */
  async #measureTablespaces(minFreeBytes: number): Promise<void> {
    const links = path.join(this.#options.paths.data, "pg_tblspc");
    const measured: Measured[] = [];
    for (const name of await readdir(links).catch(() => [])) {
      const directory = path.join(links, name);
      // The check "tablespaces" reports one that is gone.
      const space = await spaceAt(directory).catch(() => undefined);
      if (space !== undefined) {
        measured.push(otherDisk(directory, space, minFreeBytes));
      }
    }
    this.#tablespaces = measured;
  }

  /**
   * Publishes the disk that has the least space. Returns the report of the worse one of the disks for data and WAL,
   * which all writes need.
   */
  #publish(disks: readonly Measured[]): DiskReport {
    const reportOf = ({ directory, space, minFreeBytes }: Measured): DiskReport => {
      const { totalBytes, freeBytes, totalInodes, freeInodes } = space;
      const level = levelOf(space, minFreeBytes);
      const lacksInodes = levelOf({ ...space, freeInodes: totalInodes }, minFreeBytes) !== level;
      const sizes = { totalBytes, freeBytes, minFreeBytes, totalInodes, freeInodes };
      return { directory, level, lacksInodes, ...sizes, refusedFor: this.#refusedFor };
    };
    const rank = ({ level }: DiskReport): number => diskLevels.indexOf(level);
    const worse = (one: DiskReport, other: DiskReport): DiskReport => (rank(other) > rank(one) ? other : one);
    const own = disks.map(reportOf).reduce(worse);
    const worst = this.#tablespaces.map(reportOf).reduce(worse, own);
    // A full tablespace stops only the writes to it, so it is a warning, and no reason for a failover.
    const report = worse(worst === own ? own : { ...worst, level: "low" }, own);
    const before = this.#report;
    this.#report = report;
    const { level, directory, freeBytes, freeInodes } = report;
    const { logger } = this.#options;
    if (level === "short" && before?.level !== "short") {
      logger.error(
        { directory, freeBytes, freeInodes },
        "the disk is nearly full: remove data, or enlarge it",
      );
    } else if (level !== "short" && before?.level === "short") {
      logger.info({ directory, freeBytes }, "the disk has room for writes again");
    }
    if (
      level !== before?.level ||
      directory !== before.directory ||
      report.refusedFor.join() !== before.refusedFor.join()
    ) {
      this.#node.watchers.publish();
    }
    return own;
  }

  #keepReserve(space: Space & { readonly isInMemory: boolean }, status: NodeStatus): void {
    this.#reserve ??= reserveOf(this.#options.config);
    const reserve = this.#reserve;
    const bytes = reserveBytesOf(space.totalBytes, reserve.nodes, space.isInMemory);
    const step = reserveStep(space, bytes);
    if (step === "release") {
      this.#reserveDueMs = 0;
      this.#begin("change the disk's reserve", async () => {
        if (await releaseReserve(reserve)) {
          this.#options.logger.warn(`the disk is full, so the node has given up ${reserve.directory}`);
          this.hurry();
        }
      });
    } else if (step === "take" && status.postgres === "running" && performance.now() >= this.#reserveDueMs) {
      this.#reserveDueMs = performance.now() + reserveCheckMs;
      this.#begin("change the disk's reserve", () => takeReserve(reserve, bytes));
    }
  }

  #tellLeader(status: NodeStatus, report: DiskReport, hasMoved: boolean): void {
    const { node, state, term, leader, ruleset, flushedLsn, appliedLsn } = status;
    if (state !== "follower" || flushedLsn === null || appliedLsn === null) {
      this.#told = undefined;
      return;
    }
    const { minFreeBytes } = report;
    const isShort = report.level === "short";
    // Without inodes, space is of no use.
    const freeBytes = isShort ? Math.min(report.freeBytes, minFreeBytes) : report.freeBytes;
    const isTight = minFreeBytes > 0 && report.totalBytes > 0 && freeBytes < tellBelowBytes(minFreeBytes);
    const told = this.#told;
    const isKnown =
      told?.isShort === isShort &&
      told.term === term &&
      !hasMoved &&
      performance.now() - told.atMs < tellIdleMs;
    if (isTight ? isKnown : told === undefined) {
      return;
    }
    const address = peerAddresses(ruleset?.text).find(({ id }) => id === leader)?.grpc;
    const positions = { flushedLsn: formatLsn(flushedLsn), appliedLsn: formatLsn(appliedLsn) };
    this.#begin("tell the leader how much room this node has", async () => {
      this.#told = isTight ? { atMs: performance.now(), isShort, term } : undefined;
      const room = isTight ? { freeBytes, minFreeBytes, ...positions } : null;
      await (address === undefined || manage(address, "followerRoom", { node, room }, askMs));
    });
  }

  #limitForFollowers(status: NodeStatus, ownSpareBytes: number): void {
    this.#followers = this.#followers.filter(({ atMs }) => performance.now() - atMs < reportHoldsMs);
    // With a minimum of 0 Postgres refuses nothing, not for its followers either.
    const canRefuse = (this.#node.control?.minFreeBytes ?? 0) > 0;
    const allowance = canRefuse ? allowanceOf(status, this.#followers, ownSpareBytes) : null;
    this.#refusedFor = allowance?.bytes === 0 ? allowance.nodes : [];
    if (allowance === null && !this.#hasAllowance) {
      return;
    }
    const command = {
      cmd: "allowGrowth",
      nodes: allowance?.nodes.join(", ") ?? "",
      bytes: allowance?.bytes ?? 0,
      exhausted: allowance?.isExhausted ?? false,
      timeoutMs: tellIdleMs,
    } as const;
    this.#begin("tell Postgres how much room its followers have", async () => {
      this.#hasAllowance = allowance !== null;
      const { connection } = this.#node.supervisor;
      const answer = await connection?.request(command, emptyResultSchema, { timeoutMs: askMs });
      if (answer?.ok === false) {
        throw new Error(answer.message);
      }
    });
  }

  /** Decides how much WAL the node keeps. What other members lack is given up only to prevent a full disk. */
  #limitWal(status: NodeStatus, disks: readonly Measured[], totalBytes: number): void {
    const { tuning } = this.#node;
    const isTight = disks.some((each) => limitsWal(each.space, each.minFreeBytes, tuning.limitsWal));
    if (!isTight) {
      tuning.limitsWal = false;
      this.#membersLackBytes = undefined;
      this.#members.rest();
      return;
    }
    this.#begin("find out how much WAL the other members lack", async () => {
      await this.#members.ask(status);
      this.#membersLackBytes = walForMembers(this.#members.lagsOf(status), await tuning.usualWalKeepBytes());
    });
    const isLastResort = disks.some(({ space, minFreeBytes }) => space.freeBytes < minFreeBytes / 2);
    const neededBytes = isLastResort ? 0 : this.#membersLackBytes;
    if (neededBytes !== undefined) {
      tuning.limitsWal = true;
      tuning.neededWalBytes = extraWal(neededBytes, totalBytes);
    }
  }

  /**
   * Only a checkpoint removes WAL and the last files of dropped tables. While writes are refused none would come by
   * itself, and a follower can make one only after its leader has.
   */
  #giveUpWal(status: NodeStatus, { level }: DiskReport): void {
    const { tuning } = this.#node;
    const wanted = tuning.limitsWal ? tuning.neededWalBytes : null;
    const isShort = level === "short" || this.#refusedFor.length > 0;
    if (!isShort) {
      this.#checkpoints = { dueMs: 0, pauseMs: firstCheckpointPauseMs };
    }
    const isDue =
      wanted !== this.#loadedWalLimit || (isShort && performance.now() >= this.#checkpoints.dueMs);
    if (!isDue || status.postgres !== "running" || !status.consistent) {
      return;
    }
    this.#begin("give up WAL", async () => {
      const { pauseMs } = this.#checkpoints;
      const next = Math.min(2 * pauseMs, maxCheckpointPauseMs);
      this.#checkpoints = { dueMs: performance.now() + pauseMs, pauseMs: next };
      const keepsLess = wanted !== null && wanted < (this.#loadedWalLimit ?? Number.POSITIVE_INFINITY);
      if (wanted !== this.#loadedWalLimit) {
        await this.#node.loadSettings();
        this.#loadedWalLimit = wanted;
        this.#options.logger.info(
          { neededByMembersBytes: wanted ?? undefined },
          wanted !== null
            ? "the node keeps less WAL, because its disk has little room"
            : "the node keeps WAL as usual",
        );
      }
      if (keepsLess || isShort) {
        const { paths, config } = this.#options;
        await localQuery({ socketDirectory: paths.run, port: config.ports.postgres }, "checkpoint", {
          applicationName: "quorate sidecar",
          options: "-c quorate.control=on",
          statementTimeoutMs: checkpointTimeoutMs,
        });
      }
    });
  }

  /** Starts a background task unless it is still under way. A failure is logged once, and the next tick tries again. */
  #begin(what: string, work: () => Promise<unknown>): void {
    if (this.#running.has(what)) {
      return;
    }
    this.#running.add(what);
    work()
      .then(
        () => this.#failures.delete(what),
        (error: unknown) => {
          if (!this.#failures.has(what)) {
            this.#options.logger.warn(`can't ${what}: ${messageOf(error)}`);
          }
          this.#failures.add(what);
        },
      )
      .finally(() => this.#running.delete(what));
  }
}
