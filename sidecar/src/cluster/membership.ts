/**
 * Makes the node a member of its cluster: it keeps its copy of the record up to date, does what the record asks for,
 * and runs the node's orchestrator. It reconciles once a second, which is cheap while nothing changes.
 */

import { existsSync } from "node:fs";
import {
  hostPort,
  type Logger,
  messageOf,
  readCheckedJson,
  removeDurable,
  watchTlsFiles,
} from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { tokenLifeMs } from "@quorate/config/joining.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { orchestratorConfigSchema } from "@quorate/config/orchestrator-config.ts";
import { knownPolicies } from "@quorate/config/policy-text.ts";
import type { ShardPlace } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { isLeftBehind, memberOf, type Policy, replayDelayOf } from "@quorate/consensus";
import { makeOrchestrator } from "@quorate/orchestrator/run.ts";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import type { Registry } from "prom-client";
import { z } from "zod";
import type { SettingsFollower } from "../backup/settings-follower.ts";
import { LeadershipManager } from "../leadership/leadership-manager.ts";
import type { NodeSecrets } from "../logins/node-secrets.ts";
import type { Part } from "../part.ts";
import { offerGatewayFile, tellShardsOfGateway } from "../pooler/recorded-gateway.ts";
import { Recovery } from "../recovery/recovery.ts";
import type { RemovalWatch } from "../recovery/removal-watch.ts";
import { followsLeader, leadsWithQuorum } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { CertificateManager } from "../trust/certificate-manager.ts";
import { endDistrustedSessions } from "../trust/distrusted-sessions.ts";
import { LimitSync } from "../tuning/limit-sync.ts";
import { orchestrating } from "./admission.ts";
import { askPostgres, showSettings } from "./cluster-settings.ts";
import { admitToCohort, bootstrapCluster, openSession, pendingMembers, rulesetOf } from "./cohort-changes.ts";
import type { RecordStore } from "./record-store.ts";

export type MembershipOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly node: SidecarNode;
  readonly recordStore: RecordStore;
  readonly removalWatch: RemovalWatch;
  readonly otherShards: () => readonly ShardPlace[];
  readonly secrets: NodeSecrets;
  readonly backupSettings?: SettingsFollower;
  /** Returns the work that no voluntary leader change should disturb. */
  readonly busy?: () => string | undefined;
  readonly loggerOf: (component: string) => Logger;
};

const pollMs = 1_000;
/** Applications are waiting while adopted databases are closed. */
const openingPollMs = 100;
const refreshMs = 60_000;
const offerMs = 10_000;
/** The settings are loaded again at this interval, because the sizes of WAL follow the free space. */
const resizeMs = 3_600_000;
const renewMs = 3_600_000;

export class Membership implements Part {
  readonly #options: MembershipOptions;
  readonly policies: readonly Policy[];
  readonly trust: CertificateManager;
  readonly recovery: Recovery;
  readonly leadership: LeadershipManager;
  /** Counts the changes of the certificates. */
  #renewals = 0;
  #unwatch: (() => void) | undefined;
  /** For each task, this has the situation in which it last succeeded. */
  readonly #done = new Map<string, string>();
  readonly #failures = new Map<string, string>();
  readonly #limits: LimitSync;
  #joining: readonly string[] = [];
  #session: CohortSession | undefined;
  #running: ReturnType<typeof makeOrchestrator> | undefined;
  #founding: boolean;
  #plan = "";
  #ended = false;
  readonly #ticker = new Ticker(pollMs, () => this.#tick());
  /** A task may wait for a dead leader whose successor needs its limits now, so the limits are checked meanwhile. */
  readonly #limitTicker = new Ticker(pollMs / 4, () =>
    this.#limits.look(this.#options.node.status(), this.#options.recordStore.record),
  );
  /** The ticker is in the long pause of a suspended node. */
  #isPaused = false;

  constructor(options: MembershipOptions) {
    this.#options = options;
    this.#limits = new LimitSync(options.node);
    this.policies = knownPolicies(options.config.orchestrator?.policies ?? []);
    this.#founding = existsSync(options.paths.founding);
    this.trust = new CertificateManager(options.config, options.recordStore);
    const shutOut = async () => (this.#hasAuthority ? this.trust.update() : undefined);
    this.recovery = new Recovery({ ...options, shutOut });
    this.leadership = new LeadershipManager(options);
  }

  /** A twin has no authority of its own, because it uses the files of its node. */
  get #hasAuthority(): boolean {
    const { machine, isTwin } = this.#options.config;
    return machine !== undefined && isTwin !== true;
  }

  get isFounding(): boolean {
    return this.#founding;
  }

  /** The node's orchestrator. */
  get running(): ReturnType<typeof makeOrchestrator> | undefined {
    return this.#running;
  }

  metrics(): Registry[] {
    return this.#running === undefined
      ? []
      : [this.#running.metrics.of(this.#running.orchestrator.observation)];
  }

  /** `quorate status` shows these. */
  get warnings(): string[] {
    return [
      ...this.#joining,
      ...this.recovery.warnings,
      ...this.leadership.warnings,
      ...this.#failures.values(),
      ...this.#options.secrets.warnings,
      ...(this.#options.backupSettings?.warnings ?? []),
    ];
  }

  start(): void {
    this.orchestrate();
    const { tls } = this.#options.config;
    this.#unwatch = tls && watchTlsFiles(tls, () => this.#renewals++);
    if (!this.#ended) {
      this.#ticker.start(0);
    }
  }

  suspend(isSuspended: boolean): void {
    if (!isSuspended && this.#isPaused) {
      this.#ticker.runIn(pollMs);
    }
  }

  async #tick(): Promise<number | undefined> {
    const { node, recordStore } = this.#options;
    const status = node.status();
    this.#isPaused = false;
    this.#limits.look(status, recordStore.record);
    this.#limitTicker.start();
    await this.#poll(status).finally(() => this.#limitTicker.stop());
    this.#isPaused = node.sleep.isSuspended;
    if (this.#isPaused) {
      return refreshMs;
    }
    return recordStore.record.opensWith !== undefined && node.status().state === "leader"
      ? openingPollMs
      : undefined;
  }

  end(): void {
    this.#ended = true;
    void this.#ticker.stop();
    this.#limits.end();
    this.leadership.end();
    this.#unwatch?.();
    this.orchestrate();
  }

  /**
   * A machine that has lost its copy of the record still lists itself. Otherwise a single node could never be
   * elected, and only as the leader can it read the record from its database.
   */
  get #nodes(): readonly RecordedNode[] {
    const { recordStore, config } = this.#options;
    const { node, host, ports, machine } = config;
    return recordStore.record.version === 0 && machine !== undefined
      ? [{ ...node, host, ports, machine: machine.id }]
      : recordStore.record.nodes;
  }

  get #own(): RecordedNode | undefined {
    return this.#nodes.find(({ machine }) => machine === this.#options.config.machine?.id);
  }

  recordChanged(): void {
    this.#options.node.takeEra();
    this.orchestrate();
    if (!this.#ended) {
      this.recovery.look();
    }
  }

  /**
   * Starts or stops this node's orchestrator. It is started anew when the machines change, so that it forgets the
   * addresses of former ones.
   */
  orchestrate(): void {
    const { config, recordStore, loggerOf, node } = this.#options;
    const nodes = this.#nodes;
    const ruleset = rulesetOf(node.status());
    // A machine that never completes its join must not take the place of one that works.
    const members = nodes.filter(({ id }) => ruleset === undefined || memberOf(ruleset, id) !== undefined);
    const place =
      this.#ended ||
      this.#founding ||
      this.#options.removalWatch.hold !== undefined ||
      isLeftBehind(node.core)
        ? undefined
        : orchestrating(members).find(({ id }) => id === this.#own?.id);
    const plan = JSON.stringify([place, recordStore.peers]);
    if (plan === this.#plan) {
      return;
    }
    this.#plan = plan;
    this.#closeSession();
    this.#running?.orchestrator.stop();
    this.#running = undefined;
    if (place === undefined) {
      return;
    }
    const own = orchestratorConfigSchema.parse({
      ...config.orchestrator,
      cluster: config.cluster,
      id: config.node.id,
      zone: config.node.zone,
      httpPort: config.ports.http,
      nodes: nodes.map(({ host, ports }) => hostPort(host, ports.grpc)),
    });
    this.#running = makeOrchestrator(own, loggerOf("orchestrator"), place.turn);
    this.#running.orchestrator.start();
  }

  #closeSession(): void {
    this.#session?.close();
    this.#session = undefined;
  }

  #openSession(): CohortSession {
    const { node, recordStore } = this.#options;
    const reopenMs = recordStore.record.opensWith === undefined ? undefined : openingPollMs;
    this.#session ??= openSession(node.status(), recordStore.peers, node.logger, reopenMs);
    return this.#session;
  }

  /** Does the work once in each situation. If it fails or returns false, it is tried again at the next tick. */
  async #reconcile(what: string, situation: readonly unknown[], work: () => Promise<unknown>): Promise<void> {
    const key = situation.join(" ");
    if (this.#done.get(what) === key || this.#ended) {
      return;
    }
    try {
      this.#done.set(what, (await work()) === false ? "not yet" : key);
      this.#failures.delete(what);
    } catch (error) {
      const text = `can't ${what}: ${messageOf(error)}`;
      if (this.#failures.get(what) !== text) {
        this.#options.node.logger.warn(text);
      }
      this.#failures.set(what, text);
    }
  }

  async #poll(status: NodeStatus): Promise<void> {
    const { config, recordStore, node } = this.#options;
    const { term, state, ruleset, receiver, pid } = status;
    const every = (ms: number): number => Math.floor(performance.now() / ms);
    this.#options.removalWatch.look();
    this.recovery.look();
    this.leadership.look();
    // The elections of an unfinished founding would interrupt those of a recovery, again and again.
    if (recordStore.record.recovery?.isDone !== false) {
      await this.#reconcile("found the cluster", [], () => this.#bootstrap());
    }
    await this.#reconcile(
      "read the cluster's record",
      [term, state, receiver?.state, every(refreshMs)],
      async () => node.sleep.isSuspended || recordStore.fetch(),
    );
    const { secrets } = this.#options;
    await this.#reconcile("update its secrets", [secrets.situation], () => secrets.catchUp());
    const { version, missed } = recordStore.record;
    const { revision } = recordStore;
    if ((revision > 0 || every(resizeMs) > 0) && status.consistent) {
      await this.#reconcile(
        "load the settings",
        [revision, pid, replayDelayOf(status), every(resizeMs)],
        () => node.loadSettings(),
      );
    }
    if (missed.includes(status.node) && followsLeader(status)) {
      await this.#reconcile("restart with the settings that it missed", [revision], () =>
        this.#restartIfNeeded(),
      );
    }
    if (config.machine !== undefined) {
      await this.#reconcile("run its orchestrator", [ruleset?.version], async () => this.orchestrate());
      await this.#reconcile("admit nodes", [version, state, ruleset?.version], () =>
        this.#admitNodes(status),
      );
    }
    await this.#keepTrust(status);
    await this.#shareGateway(status);
    await this.#reconcile("take the cluster's backup settings", [version], async () =>
      this.#options.backupSettings?.catchUp(),
    );
  }

  async #shareGateway(status: NodeStatus): Promise<void> {
    const { config, recordStore, node, otherShards } = this.#options;
    if (node.sleep.isSuspended || this.#founding) {
      return;
    }
    const situation = [recordStore.revision, status.state, status.leader];
    await this.#reconcile(
      "offer its gateway's settings",
      [...situation, Math.floor(performance.now() / offerMs)],
      () => offerGatewayFile(config, recordStore, status.leader),
    );
    const { shards, gateway, names } = recordStore.record;
    const tells = this.#hasAuthority && shards && (gateway ?? names) && leadsWithQuorum(status);
    const others = tells ? otherShards() : [];
    await this.#reconcile("tell other shards the access rules", [...situation, JSON.stringify(others)], () =>
      tellShardsOfGateway(config, recordStore, others),
    );
  }

  async #keepTrust(status: NodeStatus): Promise<void> {
    const { config, recordStore, node, otherShards } = this.#options;
    const { version, revokedCertificates } = recordStore.record;
    if (this.#hasAuthority) {
      // This goes by the wall clock, so that certificates are also renewed at once when that clock is corrected.
      const hour = Math.floor(Date.now() / renewMs);
      await this.#reconcile("renew its certificates", [hour, version], () => this.trust.update());
      await this.#reconcile("get the new authority", [version], () => this.trust.catchUp());
    }
    if (this.#hasAuthority && !this.#founding) {
      const leads = status.state === "leader" && leadsWithQuorum(status);
      await this.#reconcile("record its authority", [leads, status.term], async () =>
        leads ? this.trust.publish() : undefined,
      );
      const shards = leads && revokedCertificates !== undefined ? otherShards() : [];
      await this.#reconcile(
        "tell other shards of revoked certificates",
        [JSON.stringify([shards, revokedCertificates])],
        () => this.trust.tellShards(shards),
      );
    }
    if (config.tls !== undefined && status.postgres === "running" && status.consistent) {
      await this.#reconcile("end sessions with revoked certificates", [this.#renewals], async () => {
        for (const subject of await endDistrustedSessions(config)) {
          node.logger.info({ subject }, "ended a session whose certificate is no longer trusted");
        }
      });
    }
  }

  async #bootstrap(): Promise<void> {
    const { paths, recordStore, node } = this.#options;
    const own = this.#own;
    if (!this.#founding || own === undefined) {
      return;
    }
    const read = await readCheckedJson(paths.founding);
    const keys = z.array(z.string()).parse(read.kind === "ok" ? read.value : []);
    await bootstrapCluster(this.#openSession(), own);
    const invitations = keys.map((key) => ({ key, expiresAtMs: Date.now() + tokenLifeMs, wish: {} }));
    await recordStore.change(({ record }) => ({ record, invitations }));
    await removeDurable(paths.founding);
    this.#founding = false;
    this.orchestrate();
    node.logger.info("the cluster is up, and other machines can join");
  }

  async #restartIfNeeded(): Promise<void> {
    const { config, node } = this.#options;
    await showSettings(config, []);
    const pending = await askPostgres(config, "select name from pg_settings where pending_restart");
    if (pending.length > 0 && followsLeader(node.status())) {
      node.logger.info({ pending }, "restarting Postgres: settings have changed while this node was away");
      await node.supervisor.restart("fast");
    }
  }

  async dropInheritedPolicy(): Promise<void> {
    await this.#options.recordStore.change((stored) => ({
      ...stored,
      record: { ...stored.record, inheritedPolicy: undefined },
    }));
  }

  /** Admits the nodes that wait to join. Returns true when none is left. */
  async #admitNodes(status: NodeStatus): Promise<boolean> {
    const { recordStore, node } = this.#options;
    if (this.#own === undefined) {
      node.logger.error("this machine was removed from its cluster, or replaced: stop its service");
    }
    const ruleset = status.state === "leader" ? rulesetOf(status) : undefined;
    const reasons: string[] = [];
    for (const each of ruleset === undefined
      ? []
      : pendingMembers((await recordStore.refresh()).nodes, ruleset)) {
      const { inheritedPolicy } = recordStore.record;
      const why = await admitToCohort(this.#openSession(), each, this.policies, status.node, inheritedPolicy);
      reasons.push(`${each.id} is joining: ${why}`);
    }
    // Otherwise a later join would undo an operator's return to the policy majority.
    const policy = ruleset?.intent?.policy ?? ruleset?.name ?? "majority";
    if (recordStore.record.inheritedPolicy !== undefined && policy !== "majority" && reasons.length === 0) {
      await this.dropInheritedPolicy();
    }
    this.#joining = reasons;
    if (reasons.length === 0) {
      this.#closeSession();
    }
    return reasons.length === 0;
  }
}
