/**
 * Applies the backup settings of the cluster's record to this node. They take effect only at a start of the sidecar,
 * so the sidecar restarts itself for new ones. Its Postgres continues.
 */
import { randomBytes, randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import path from "node:path";
import { installedRelease, messageOf, runningRelease } from "@quorate/common";
import { secondOf } from "@quorate/config/backup-config.ts";
import { readBackupCopy } from "@quorate/config/cluster-backup.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type { OperationHandlers, RequestOf } from "@quorate/proto/management.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import { backupSecret } from "./handlers.ts";
import { firstIdOf, idOf, type NodeBackups } from "./node-backups.ts";
import { peerAddresses } from "./peers.ts";
import { clusterBackups, withFirstKey, withSettings } from "./recorded-settings.ts";
import { checkRepository } from "./repository-check.ts";
import { writeCopy } from "./settings-copy.ts";

export type SettingsFollowerOptions = {
  /** This is the path of sidecar.json. `config` is what was in effect at the start. */
  readonly file: string;
  readonly config: SidecarConfig;
  readonly recordStore: RecordStore;
  readonly backup: NodeBackups | undefined;
  readonly status: () => NodeStatus;
  readonly restart: () => void;
  /** A fleet derives the keys of its clusters from a secret that is outside of them. */
  readonly isOfFleet?: boolean;
};

type Handlers = Pick<
  OperationHandlers,
  "backupSettings" | "checkBackups" | "putBackups" | "usedBackups" | "formerBackups" | "noteSavedKey"
>;

const staggerMs = 2_000;
const unsupervised = 'nothing would start its sidecar again: run it with "quorate node run"';
const bySpec = "on Kubernetes, change spec.backup";
const isSupervised = (): boolean => process.env["QUORATE_SUPERVISED"] !== undefined;

/** The sidecars restart one after the other, so that most orchestrators run at any time. The leader is last. */
export function restartDelayMs(self: string, leads: boolean, cohort: readonly string[]): number {
  const others = cohort.filter((id) => id !== self);
  return (
    staggerMs * (leads ? others.length + Math.min(1, others.length) : others.filter((id) => id < self).length)
  );
}

const unsavedKey =
  'THE KEY OF THE BACKUPS HAS NOT BEEN SAVED, and no backup can be read without it. Store the output of "quorate secret backup" outside the cluster.';

export class SettingsFollower {
  readonly #options: SettingsFollowerOptions;
  readonly #used: { readonly revision?: string; readonly repositoryId?: string | undefined };
  #behindSinceMs: number | undefined;
  #obstacle: string | undefined;

  constructor(options: SettingsFollowerOptions) {
    this.#options = options;
    this.#used = readBackupCopy(options.config.dir) ?? {};
  }

  /** A move of either repository and a major upgrade each lead to backups that the file from before doesn't open. */
  get #repositoryNames(): string[] {
    const { backup, cluster } = this.#options.config;
    if (backup === undefined) {
      return [];
    }
    const second = secondOf(backup);
    const first = firstIdOf(backup, cluster, this.#used.repositoryId);
    return [`${backup.stanza ?? cluster}/${first ?? ""}`, ...(second ? [idOf(second, cluster)] : [])];
  }

  /** Home's secret is for all shards. A repository in a local cluster's directory would be lost together with its key. */
  get isKeyUnsaved(): boolean {
    const { config, recordStore, isOfFleet = false } = this.#options;
    const { backup, cluster, dir } = config;
    const { savedBackupKey = "", topology } = recordStore.record;
    const above = (name: string): string => path.resolve(dir, "../..", name);
    return (
      typeof backup?.cipherKeyFile === "string" &&
      !(backup.repository.path === above("backup") && existsSync(above("cluster.json"))) &&
      !isOfFleet &&
      (topology?.shards[0]?.name ?? cluster) === cluster &&
      this.#repositoryNames.some((name) => !savedBackupKey.split("\n").includes(name))
    );
  }

  /** `quorate status` shows these. */
  get warnings(): string[] {
    const { recordStore, backup, status } = this.#options;
    const { movedAt, repositoryId } = recordStore.record.backup ?? {};
    const report = backup?.report();
    const isEmpty =
      repositoryId === this.#used.repositoryId && report?.repository?.count === 0 && !report.former;
    const lines = [
      movedAt !== undefined &&
        isEmpty &&
        `the new repository has no backup yet, so commits since ${movedAt} can't be restored. For earlier ones, use "quorate secret backup --former"`,
      this.isKeyUnsaved && unsavedKey,
    ];
    return status().state === "leader" ? lines.filter((line) => line !== false) : [];
  }

  /** Returns false if the sidecar can't restart yet. */
  async catchUp(): Promise<boolean> {
    const { file, config, recordStore, status, restart } = this.#options;
    const recorded = recordStore.record.backup;
    if (
      recorded?.revision === undefined ||
      recorded.revision === this.#used.revision ||
      config.isTwin === true
    ) {
      return true;
    }
    const { node, state, ruleset } = status();
    const cohort = peerAddresses(ruleset?.text).map(({ id }) => id);
    this.#obstacle = this.#busy(recorded.repositoryId);
    this.#behindSinceMs ??= performance.now();
    const isDue = performance.now() - this.#behindSinceMs >= restartDelayMs(node, state === "leader", cohort);
    if (!isDue || this.#obstacle !== undefined) {
      return false;
    }
    try {
      if (!isSupervised()) {
        throw new Error("restart its sidecar");
      }
      await writeCopy(file, recorded);
    } catch (error) {
      this.#obstacle = messageOf(error);
      throw error;
    }
    restart();
    return true;
  }

  /**
   * Returns the work that a restart would interrupt. Work in a repository that the cluster is leaving doesn't count,
   * because it may hang.
   */
  #busy(repositoryId: string | undefined): string | undefined {
    const { backup, status } = this.#options;
    const running = repositoryId === this.#used.repositoryId ? backup?.report().running : undefined;
    return status().clone ? "it is copying its data" : running ? `its ${running.what} runs` : undefined;
  }

  get handlers(): Handlers {
    const { file, config, recordStore, backup, status } = this.#options;
    return {
      backupSettings: async ({ needsKey }) => {
        const known = clusterBackups(config, (await recordStore.refresh()).backup);
        if (!needsKey || known.present !== null || known.firstKey !== undefined) {
          return known;
        }
        const key = randomBytes(24).toString("base64url");
        const changed = await recordStore.change(({ record, invitations }) => ({
          invitations,
          record: { ...record, backup: withFirstKey(config, record.backup, key) },
        }));
        return clusterBackups(config, changed.backup);
      },
      checkBackups: async (request, signal) => {
        const check = () => checkRepository(file, status().systemIdentifier, request, signal);
        if (process.env["QUORATE_POD"] !== undefined) {
          // The operator only lets it try a bucket. Its pods get the settings from the spec.
          return request.step === "read" ? check() : Promise.reject(refuse(bySpec));
        }
        if (!isSupervised()) {
          throw refuse(unsupervised);
        }
        if (installedRelease() !== runningRelease) {
          throw refuse('its sidecar would restart as another release: run "quorate cluster upgrade" first');
        }
        return check();
      },
      putBackups: (request) => this.#put(request),
      usedBackups: async () => ({
        revision: this.#used.revision ?? null,
        needsRestart: !status().operatorStopped && backup?.report().archives === false,
        obstacle: this.#obstacle,
      }),
      noteSavedKey: async () => {
        if (this.isKeyUnsaved) {
          const savedBackupKey = this.#repositoryNames.join("\n");
          await recordStore.change((stored) => ({ ...stored, record: { ...stored.record, savedBackupKey } }));
        }
        return {};
      },
      formerBackups: async ({ moves }) => {
        const { former } = clusterBackups(config, recordStore.record.backup);
        const found = former[moves - 1];
        if (found === undefined) {
          throw refuse(
            `the cluster has ${former.length === 0 ? "no former repository" : `only ${former.length}`}`,
          );
        }
        return backupSecret(config, { backup: found.settings, secrets: found.secrets });
      },
    };
  }

  async #put({ from, revision = randomUUID(), ...access }: RequestOf<"putBackups">): Promise<string> {
    const { config, recordStore } = this.#options;
    const change = { revision, at: new Date().toISOString() };
    await recordStore.change(({ record, invitations }) => {
      if ((record.backup?.revision ?? null) !== from) {
        throw refuse(
          "somebody else has changed the backup settings meanwhile: try again",
          "concurrent_change",
        );
      }
      return {
        invitations,
        record: { ...record, backup: withSettings(config, record.backup, access, change) },
      };
    });
    return revision;
  }
}
