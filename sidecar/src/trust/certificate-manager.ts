/**
 * Keeps a machine's ca.pem, the authority's key and its own certificates up to date (docs/internals/decisions.md#0032-revocations-are-generations). Revocations
 * come from the cluster's record. A newer authority comes from another node, because the record has no keys.
 */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import {
  type Authority,
  compareAuthorities,
  coversRevoked,
  formatTrust,
  lookAtTlsFiles,
  mergeRevoked,
  messageOf,
  operatorCredential,
  parseTrust,
  type Revoked,
  retired,
  rotated,
  signerOf,
  type Trust,
  writeDurable,
} from "@quorate/common";
import { authorityOf, machineFiles, renewCertificates, secretFiles } from "@quorate/config/machine-files.ts";
import { type ShardPlace, sidecarAddress } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { type ConnectOptions, fixedCredentials } from "@quorate/proto";
import { manage, type OperationHandlers, type ReplyOf } from "@quorate/proto/management.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";

export type TrustHandlers = Pick<
  OperationHandlers,
  "trust" | "authority" | "changeAuthority" | "fetchAuthority" | "revokeCertificates" | "issueOperator"
>;

const askTimeoutMs = 3_000;
/**
 * This longer limit applies when an operator's command names the node, because that command fails if the node is
 * slow.
 */
const orderedFetchMs = 30_000;

export function ofMachine(config: SidecarConfig): SidecarConfig {
  if (config.machine === undefined) {
    throw refuse(
      'this needs a cluster that was made by "quorate node init", or by "quorate up --as-machines"',
    );
  }
  return config;
}

/** Returns the credentials of the node's own operator certificate, which every shard accepts. */
export function asOperator({ dir }: SidecarConfig): ConnectOptions {
  const text = readFileSync(path.join(dir, machineFiles.operator), "utf8");
  return { credentials: fixedCredentials({ ca: text, cert: text, key: text }) };
}

/** On Kubernetes, the operator must have the new authority before the old one goes. Its copy is mounted here. */
function waitsFor({ roots: [signer = ""], version }: Trust): string | undefined {
  const copy = process.env["QUORATE_AUTHORITY_COPY"];
  return version === 0 ||
    copy === undefined ||
    (existsSync(copy) && readFileSync(copy, "utf8").includes(signer))
    ? undefined
    : "the Kubernetes operator has not stored the new authority yet";
}

export class CertificateManager {
  readonly #config: SidecarConfig;
  readonly #recordStore: RecordStore;
  #writes: Promise<unknown> = Promise.resolve();

  constructor(config: SidecarConfig, recordStore: RecordStore) {
    this.#config = config;
    this.#recordStore = recordStore;
  }

  get #trust(): Trust {
    return parseTrust(authorityOf(ofMachine(this.#config)).cert);
  }

  /**
   * Applies `edit` and the record's revocations, and then renews the certificates that need it. Updates run one at a
   * time.
   */
  update(edit: (before: Authority) => Authority | Promise<Authority> = (before) => before): Promise<void> {
    const config = this.#config;
    const done = this.#writes.then(async () => {
      const before = authorityOf(ofMachine(config));
      const after = await edit(before);
      const { record } = this.#recordStore;
      const known = parseTrust(before.cert).revoked;
      if (after.cert !== before.cert || !coversRevoked(known, record.revokedCertificates)) {
        const revoked = mergeRevoked(known, record.revokedCertificates);
        const text = formatTrust({ ...parseTrust(after.cert), revoked });
        await writeDurable(path.join(config.dir, secretFiles.authority), text, { mode: 0o644 });
      }
      if (after.key !== before.key) {
        await writeDurable(path.join(config.dir, secretFiles.authorityKey), after.key);
      }
      await renewCertificates(config, Date.now(), record).finally(lookAtTlsFiles);
    });
    this.#writes = done.catch(() => undefined);
    return done;
  }

  async #fetchFrom(address: string, timeoutMs = askTimeoutMs): Promise<void> {
    const other = await manage(address, "authority", {}, timeoutMs, asOperator(this.#config));
    signerOf(other); // throws for a pair that can't be used
    await this.update((own) => {
      const [theirs, ours] = [parseTrust(other.cert), parseTrust(own.cert)];
      if (compareAuthorities(theirs, ours) <= 0) {
        return own;
      }
      if (other.key !== own.key && !theirs.roots.some((root) => ours.roots.includes(root))) {
        throw refuse(`${this.#config.node.id} has missed a whole rotation: replace it`);
      }
      return other;
    });
  }

  /** Fetches the new authority for a node that was away during a rotation. */
  async catchUp(): Promise<void> {
    const isBehind = (): boolean => this.#trust.version < (this.#recordStore.record.authorityVersion ?? 0);
    const failures: string[] = [];
    for (const address of this.#recordStore.peers) {
      if (isBehind()) {
        await this.#fetchFrom(address).catch((error: unknown) => failures.push(messageOf(error)));
      }
    }
    if (isBehind()) {
      throw new Error(`no node gives it (${failures.join("; ")}). Run "quorate certs rotate"`);
    }
  }

  /** On the leader, this adds to the record what only this node's files know. */
  async publish(more: readonly Revoked[] = []): Promise<void> {
    const { version, revoked } = this.#trust;
    const { authorityVersion = 0, revokedCertificates } = this.#recordStore.record;
    if (version <= authorityVersion && more.length === 0 && coversRevoked(revokedCertificates, revoked)) {
      return;
    }
    await this.#recordStore.change(({ record, invitations }) => ({
      invitations,
      record: {
        ...record,
        authorityVersion: Math.max(version, record.authorityVersion ?? 0),
        revokedCertificates: mergeRevoked(record.revokedCertificates, revoked, more),
      },
    }));
  }

  /**
   * On the leader, this passes revocations on. All shards have one authority, so a machine that one of them has
   * removed must not get into another.
   */
  async tellShards(others: readonly ShardPlace[]): Promise<void> {
    const revoked = this.#recordStore.record.revokedCertificates ?? [];
    const tell = async (address: string): Promise<void> => {
      const options = asOperator(this.#config);
      const record = await manage(address, "record", {}, askTimeoutMs, options);
      if (!coversRevoked(record.revokedCertificates, revoked)) {
        await manage(address, "revokeCertificates", { revoked }, askTimeoutMs, options);
      }
    };
    await Promise.all(
      (revoked.length === 0 ? [] : others).map(({ name, sidecars }) =>
        Promise.any(sidecars.map(sidecarAddress).map(tell)).catch(() => {
          throw new Error(`no leader of ${name} takes them`);
        }),
      ),
    );
  }

  #describe(): ReplyOf<"trust"> {
    const trust = this.#trust;
    return { ...trust, roots: [...trust.roots], revoked: [...trust.revoked], waitsFor: waitsFor(trust) };
  }

  async #refresh(): Promise<void> {
    await this.#recordStore.refresh().catch(() => undefined);
    await this.update();
  }

  /** If the record can't be changed now, the next leader publishes the change. */
  async #changed(): Promise<ReplyOf<"trust">> {
    await this.publish().catch(() => undefined);
    return this.#describe();
  }

  readonly handlers: TrustHandlers = {
    trust: () => this.#refresh().then(() => this.#describe()),
    authority: async () => authorityOf(ofMachine(this.#config)),
    changeAuthority: async ({ step, version }) => {
      await this.update((before) => {
        if (parseTrust(before.cert).version !== version) {
          throw refuse(
            "somebody else has changed the authority meanwhile: run the command again",
            "concurrent_change",
          );
        }
        return step === "rotate" ? rotated(before, this.#config.cluster) : retired(before);
      });
      return this.#changed();
    },
    fetchAuthority: ({ from }) => this.#fetchFrom(from, orderedFetchMs).then(() => this.#changed()),
    revokeCertificates: async ({ revoked }) => {
      await this.publish(revoked);
      await this.update();
      return {};
    },
    issueOperator: async ({ name, days }) => {
      // A revocation that this node has not heard of yet would also hit the new certificate.
      const late = new Promise((resolve) => setTimeout(resolve, askTimeoutMs).unref());
      await Promise.race([this.#refresh(), late]);
      return operatorCredential(authorityOf(ofMachine(this.#config)), name, days);
    },
  };
}
