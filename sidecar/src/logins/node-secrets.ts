/**
 * One node's part in the rotation of secrets. The cluster's record has only their versions. A node that is behind gets
 * the values from any other node, so it needs no leader to come back.
 */
import { statSync } from "node:fs";
import type { PostgresOwner } from "@quorate/common";
import { sealedImportKey } from "@quorate/config/import-secrets.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import {
  fileOfSecret,
  type Rotatable,
  readSecretState,
  rotatable,
  type SecretState,
  type SecretStates,
  writeSecretState,
} from "@quorate/config/secret-rotation.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { manage, type OperationHandlers, type RequestOf } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";
import { resealed } from "../backup/recorded-settings.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import { openCertificate, seal, sealCertificate, unseal } from "../pooler/sealed.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { writeLoginFiles } from "./login-files.ts";
import { resealedLogins } from "./recorded-logins.ts";

export type NodeSecretsOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly node: SidecarNode;
  readonly recordStore: RecordStore;
};

type Handlers = Pick<OperationHandlers, "secrets" | "noteSecret" | "putSecret">;

const askTimeoutMs = 2_000;
/** The record is ahead for a moment in each rotation. */
const patienceMs = 15_000;

export class NodeSecrets {
  readonly #options: NodeSecretsOptions;
  #writes: Promise<unknown> = Promise.resolve();
  #behindSinceMs: number | undefined;

  constructor(options: NodeSecretsOptions) {
    this.#options = options;
  }

  /**
   * This key changes when there may be something to do. It includes the files' times, because a person may edit them.
   */
  get situation(): string {
    const { config, recordStore } = this.#options;
    try {
      const stamps = [config.replication, config.gateway].map(
        (each) => each && statSync(each.passwordFile).ctimeMs,
      );
      return [recordStore.record.version, ...stamps].join();
    } catch {
      return "unreadable";
    }
  }

  /** Only the cluster's present nodes and operators get its secrets. */
  isPeer(name: string): boolean {
    const { recordStore, node } = this.#options;
    return [...recordStore.record.nodes, ...peerAddresses(node.status().ruleset?.text)].some(
      ({ id }) => id === name,
    );
  }

  /** `quorate status` shows these. */
  get warnings(): string[] {
    const { recordStore, node } = this.#options;
    return Object.entries(node.status().state === "leader" ? (recordStore.record.secrets ?? {}) : {}).flatMap(
      ([name, { stage }]) =>
        ({
          next: [`the rotation of the secret ${name} isn't finished: run "quorate secret rotate ${name}"`],
          former: [`the old secret ${name} still works: end it with "quorate secret retire ${name}"`],
        })[stage ?? ""] ?? [],
    );
  }

  /** Fetches the secrets that this node lacks. Returns false if no other node has the newest ones yet. */
  async catchUp(): Promise<boolean> {
    const { config, paths, owner, recordStore, node } = this.#options;
    if (this.#behind().length > 0) {
      const take = async (address: string): Promise<void> => {
        const reply = await manage(address, "secrets", {}, askTimeoutMs).catch(() => undefined);
        for (const name of this.#behind()) {
          const state = reply?.states[name];
          await (state && this.#put(name, state));
          // The files are written after each answer, and not only at the end, because another node may be silent.
          writeLoginFiles(config, paths, owner);
        }
      };
      await Promise.all(recordStore.peers.map(take));
      await node.loadSettings();
    }
    writeLoginFiles(config, paths, owner);
    const [name] = this.#behind();
    this.#behindSinceMs = name === undefined ? undefined : (this.#behindSinceMs ?? performance.now());
    if (performance.now() - (this.#behindSinceMs ?? Number.POSITIVE_INFINITY) > patienceMs) {
      throw new Error(
        `no node that answers has the newest secret ${name}: run "quorate secret rotate ${name}"`,
      );
    }
    return name === undefined;
  }

  get handlers(): Handlers {
    const { config, paths, owner, node } = this.#options;
    return {
      secrets: async () => ({ states: this.#states() }),
      noteSecret: (request) => this.#note(request).then(() => ({})),
      putSecret: async ({ name, state }) => {
        await this.#put(name, state);
        // The nodes of a local cluster share their files, which the command line has written.
        writeLoginFiles(config, paths, owner);
        await node.loadSettings();
        return {};
      },
    };
  }

  #states(): SecretStates {
    return Object.fromEntries(
      rotatable.flatMap((name) => {
        const file = fileOfSecret(this.#options.config, name);
        return file === undefined ? [] : [[name, readSecretState(file, name)]];
      }),
    );
  }

  #behind(): Rotatable[] {
    const { secrets: wanted } = this.#options.recordStore.record;
    const states = wanted === undefined ? {} : this.#states();
    return rotatable.filter((name) => (states[name]?.version ?? Number.NaN) < (wanted?.[name]?.version ?? 0));
  }

  #put(name: Rotatable, state: SecretState): Promise<void> {
    const { config, node } = this.#options;
    const done = this.#writes.then(async () => {
      const file = fileOfSecret(config, name);
      if (file !== undefined && readSecretState(file, name).version < state.version) {
        await writeSecretState(file, state);
        node.logger.info({ name, version: state.version }, "a secret has changed");
      }
    });
    this.#writes = done.catch(() => undefined);
    return done;
  }

  /** The secrets of REST and of logins are sealed with the gateways' password, and those of backups and imports with that of replication. */
  #note({ name, from, state: { version, value, next, former } }: RequestOf<"noteSecret">): Promise<unknown> {
    const { config, recordStore } = this.#options;
    return recordStore.change(({ record, invitations }) => {
      if (![from, version].includes(record.secrets?.[name]?.version ?? 0)) {
        throw refuse(`somebody else has changed the secret ${name} meanwhile`, "concurrent_change");
      }
      const stage = (next && "next") ?? (former && "former");
      const secrets = { ...record.secrets, [name]: { version, stage } };
      const open = name === "gateway" ? unseal(config, record.rest?.sealed) : undefined;
      const rest = record.rest && open && { rest: { ...record.rest, sealed: seal(config, open, value) } };
      const backup = name === "replication" &&
        record.backup && { backup: resealed(config, record.backup, value) };
      const logins = name === "gateway" &&
        record.logins && { logins: resealedLogins(config, record.logins, value) };
      const imports = name === "replication" &&
        record.importKey !== undefined && { importKey: sealedImportKey(config, record.importKey, value) };
      const shown = name === "gateway" ? openCertificate(config, record.certificate) : undefined;
      const certificate = shown && { certificate: sealCertificate(shown, value) };
      return {
        invitations,
        record: { ...record, ...certificate, ...rest, ...backup, ...logins, ...imports, secrets },
      };
    });
  }
}
