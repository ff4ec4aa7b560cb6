/**
 * Gives a node without data its data directory, from the backups and the archive if possible, and otherwise from
 * another node.
 */
import { rm } from "node:fs/promises";
import { codeOf, commonErrors, judgeRoom, type Logger, messageOf, roomAt, withinRoom } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { type NodeId, nodeId } from "@quorate/consensus";
import type { Clone } from "@quorate/proto";
import type { NodeBackups } from "./backup/node-backups.ts";
import type { CloneProgressHandler } from "./backup/node-restore.ts";
import type { Peer } from "./conninfo.ts";
import type { CloneProgress, DataDirectory } from "./data-directory.ts";
import type { Supervisor } from "./supervisor.ts";

/** During a copy, the node tests at this interval whether its missing data is back. */
const pollIntervalMs = 500;

type DataCopyOptions = {
  readonly data: DataDirectory;
  /** Where the copy is made. */
  readonly directory: string;
  readonly supervisor: Supervisor;
  readonly backup: NodeBackups | undefined;
  /** Whether the archive has the history that this node is to follow. */
  readonly hasArchive: (systemIdentifier: string | null) => Promise<boolean>;
  readonly shutdown: AbortSignal;
  /** Is called when the new data is there, with a new incarnation. */
  readonly made: () => Promise<void>;
  readonly changed: () => void;
  readonly logger: Logger;
};

export class DataCopy {
  readonly #options: DataCopyOptions;
  #clone: Clone | null = null;
  #underWay: AbortController | null = null;
  #lack: string | undefined;

  constructor(options: DataCopyOptions) {
    this.#options = options;
  }

  /** Returns the progress of the copy that is under way. */
  get progress(): Clone | null {
    return this.#clone;
  }

  /** Returns why the last attempt lacked disk space, for as long as the node has no data. */
  get lackOfRoom(): string | undefined {
    return this.#lack === undefined || this.#options.data.exists() ? undefined : this.#lack;
  }

  /** Aborts the copy, because the node has better data. A copy may take hours, and without a quorum it never ends. */
  cancel(why: string): void {
    this.#underWay?.abort(new Error(why));
  }

  async make(from: NodeId, peer: Peer): Promise<void> {
    const { logger, supervisor, made } = this.#options;
    logger.info({ from }, "copying the data directory");
    const startedAtMs = performance.now();
    try {
      this.#clone = { from, doneBytes: 0, totalBytes: 0 };
      await supervisor.produceData("cloning", async () => {
        await this.#copyUnlessBack(from, peer);
        await made();
      });
    } finally {
      this.#clone = null;
    }
    logger.info({ from, durationMs: Math.round(performance.now() - startedAtMs) }, "copied");
  }

  async #copyUnlessBack(from: NodeId, peer: Peer): Promise<void> {
    const underWay = new AbortController();
    this.#underWay = underWay;
    const ticker = new Ticker(pollIntervalMs, () => this.#lookForData());
    ticker.start();
    try {
      await this.#copy(from, peer, AbortSignal.any([this.#options.shutdown, underWay.signal]));
    } finally {
      void ticker.stop();
      this.#underWay = null;
    }
  }

  #lookForData(): void {
    try {
      if (this.#options.data.exists()) {
        this.cancel("the missing data is back and replaces the copy");
      }
    } catch {
      // The directory can't be read yet.
    }
  }

  /**
   * Outdated data is brought up to date from the archive. Failing that, the backup and the archive are restored,
   * which puts no load on the leader. The other node is copied only as the last resort.
   */
  async #copy(from: NodeId, peer: Peer, signal: AbortSignal): Promise<void> {
    const { backup, data, hasArchive, changed } = this.#options;
    const show = (source: NodeId, progress: { doneBytes: number; totalBytes: number }): void => {
      this.#clone = { from: source, ...progress };
      changed();
    };
    const cluster = (await backup?.nodeData.clusterIdentifier(peer)) ?? null;
    if (backup !== undefined && (await hasArchive(cluster))) {
      const { nodeData } = backup;
      const tell: CloneProgressHandler = (source, progress) => {
        this.#lack = undefined;
        show(nodeId(source), progress);
      };
      if (await data.renew((outdated) => nodeData.update(outdated, cluster, tell, signal))) {
        return;
      }
      if (await data.fill((directory) => nodeData.restore(directory, cluster, tell, signal))) {
        return;
      }
    }
    await this.#cloneWithinRoom(peer, (progress) => show(from, progress), signal);
  }

  /** Only the other node knows the size, and tells it with the first progress. */
  async #cloneWithinRoom(
    peer: Peer,
    show: (progress: CloneProgress) => void,
    signal: AbortSignal,
  ): Promise<void> {
    const { data, directory } = this.#options;
    const todo =
      data.aside().length === 0
        ? "Free some space, or enlarge the disk"
        : 'Enlarge the disk, or remove the data that was put aside: see "quorate node lives" and "quorate node clear"';
    const copy = { what: "the node's data", directory, bytes: 0, growsVolume: true, todo };
    const tooLarge = new AbortController();
    await rm(directory, { recursive: true, force: true });
    const disk = await roomAt(directory);
    const onProgress = (progress: CloneProgress): void => {
      const lack = judgeRoom({ ...copy, bytes: progress.totalBytes }, disk);
      if (lack !== null) {
        tooLarge.abort(commonErrors.error("no_room", lack));
      }
      this.#lack = lack ?? undefined;
      show(progress);
    };
    try {
      await withinRoom(copy, AbortSignal.any([signal, tooLarge.signal]), (signal) =>
        data.clone(peer, onProgress, signal),
      );
    } catch (error) {
      if (codeOf(error) === "no_room") {
        this.#lack = messageOf(error);
        await rm(directory, { recursive: true, force: true, maxRetries: 10 });
      }
      throw error;
    }
  }
}
