/** Makes or updates this node's data from the backups and the archive, and records the result in the audit trail. */
import { readSecret } from "@quorate/config/config-file.ts";
import type { Peer } from "../conninfo.ts";
import { catchUpFromArchive, type OutdatedData } from "./archive-catch-up.ts";
import type { BackupEvent } from "./backup-events.ts";
import { type CloneProgressHandler, type NodeRestoreOptions, restoreNode } from "./node-restore.ts";
import { remoteSystemIdentifier } from "./peers.ts";
import { whileAnswering } from "./while-answering.ts";

export class NodeData {
  readonly #options: NodeRestoreOptions;
  readonly #tell: (event: BackupEvent) => void;
  readonly #poll = (): Promise<unknown> => this.#options.pgbackrest.info();

  constructor(options: NodeRestoreOptions, tell: (event: BackupEvent) => void) {
    this.#options = options;
    this.#tell = tell;
  }

  /**
   * Fills `directory` from the newest backup and the archive. Returns false if there is nothing to restore from or
   * the restore failed, and then the caller should copy from another node.
   */
  async restore(
    directory: string,
    systemIdentifier: string | null,
    onProgress: CloneProgressHandler,
    signal: AbortSignal,
  ): Promise<boolean> {
    const startedMs = performance.now();
    const outcome = await whileAnswering(this.#poll, signal, (until) =>
      restoreNode(this.#options, directory, systemIdentifier, onProgress, until),
    );
    const restored = outcome.kind === "restored";
    if (!restored) {
      this.#options.logger.info(
        { reason: outcome.reason },
        "can't restore from a backup: copying another node instead",
      );
    }
    this.#tell({
      row: "new_node",
      reason: "the node has no data",
      outcome: restored
        ? `made from backup ${outcome.label} and ${outcome.segments} archived segments`
        : `copied from another node: ${outcome.reason}`,
      ok: restored,
      durationMs: performance.now() - startedMs,
    });
    return restored;
  }

  /** Updates data that lacks WAL which no node has any more. Returns false if that can't be done, or has failed. */
  async update(
    outdated: OutdatedData,
    systemIdentifier: string | null,
    onProgress: CloneProgressHandler,
    signal: AbortSignal,
  ): Promise<boolean> {
    const startedMs = performance.now();
    const outcome = await whileAnswering(this.#poll, signal, (until) =>
      catchUpFromArchive(this.#options, outdated, systemIdentifier, onProgress, until),
    );
    const done = outcome.kind === "caughtUp";
    if (!done) {
      this.#options.logger.info({ reason: outcome.reason }, "the archive can't bring the data up to date");
    }
    this.#tell({
      row: "outdated_node",
      reason: "no other node still has the WAL that this node needs",
      outcome: done
        ? `brought up to date from ${outcome.segments} archived segments`
        : `will be copied again: ${outcome.reason}`,
      ok: done,
      durationMs: performance.now() - startedMs,
    });
    return done;
  }

  /**
   * Returns the system identifier of the cluster that this node should follow, or null if its leader can't be asked.
   */
  async clusterIdentifier(leader: Peer): Promise<string | null> {
    const { replication, tls } = this.#options.config;
    const password = readSecret(replication.passwordFile, "replication.passwordFile");
    return await remoteSystemIdentifier(leader, replication.user, password, tls);
  }
}
