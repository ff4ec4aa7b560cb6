/**
 * Keeps the record's decisions about leaders: it stores them, ends a pause whose time is over, and on the leader it hands
 * over to a preferred node (lib/consensus/src/leader-return.ts). Unless one is preferred to the leader, it watches nobody.
 * A pause uses no time of day: each node counts it down while it runs, and the lowest count wins.
 */
import { randomUUID } from "node:crypto";
import { readReport } from "@quorate/backup/backup-report.ts";
import { messageOf } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { runningJob } from "@quorate/config/jobs.ts";
import { type RecordedLeadership, withReplayDelay } from "@quorate/config/leadership.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { type ShardPlace, sidecarAddress } from "@quorate/config/shard-list.ts";
import {
  defaultDetectorOptions,
  defaultPlannedChangeOptions,
  initialReturn,
  memberOf,
  type NodeId,
  nodeId,
  preferredTo,
  type ReturnState,
  settledAfterMs,
  stepReturn,
  type Term,
} from "@quorate/consensus";
import { forCluster, type NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { changeAsPlanned } from "@quorate/proto/coordination/hand-over.ts";
import { unloggedLosses } from "@quorate/proto/coordination/unlogged.ts";
import type { leadershipOperations } from "@quorate/proto/leadership-operations.ts";
import { manage, type OperationHandlers } from "@quorate/proto/management.ts";
import { openSession, rulesetOf } from "../cluster/cohort-changes.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import { leadsWithQuorum } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";

export type LeadershipManagerOptions = {
  readonly node: SidecarNode;
  readonly recordStore: RecordStore;
  readonly otherShards: () => readonly ShardPlace[];
  /** Returns the work of this cluster that no voluntary leader change should disturb. */
  readonly busy?: () => string | undefined;
};

type Done = Record<string, never>;

const compareMs = 10_000;
const askMs = 2_000;
/**
 * A return to the preferred leader isn't urgent, so the pause for running transactions stays short. If that is not
 * enough, a later attempt may succeed.
 */
const readiness = { waitMs: 6_000, force: false };

export class LeadershipManager {
  readonly #options: LeadershipManagerOptions;
  #state: ReturnState = initialReturn;
  #watch: { readonly session: CohortSession; readonly peers: string } | undefined;
  /** Since when this node has led that term, with no node preferred to it. */
  #settled: { readonly term: Term; readonly sinceMs: number } | undefined;
  #compared = "";
  /** What the last look before a return has found that it would empty. */
  #unlogged: string | undefined;
  #waitsFor: string | undefined;
  #isWorking = false;
  #isEnded = false;

  constructor(options: LeadershipManagerOptions) {
    this.#options = options;
  }

  readonly handlers: Pick<OperationHandlers, keyof typeof leadershipOperations> = {
    putPreference: ({ from, preference }) =>
      this.#decide(({ version, zone: _, priorities: __, returnAfterSeconds: ___, ...rest }) => {
        if (version !== from) {
          throw refuse("somebody else has changed the preference meanwhile: try again", "concurrent_change");
        }
        return { ...rest, ...preference, version, attempts: 0 };
      }),
    pauseFailover: async ({ seconds }) => {
      const { systemIdentifier } = this.#options.node.status();
      const pause = { id: randomUUID(), seconds, systemIdentifier };
      await this.#decide((before) => ({ ...before, pause }));
      return pause.id;
    },
    endPause: async ({ id }) => {
      const { node } = this.#options;
      node.decisions.lower([{ id, leftMs: 0 }]);
      node.watchers.publish();
      await node.memory.flush();
      return {};
    },
    pauseLeft: async () => this.#options.node.status().leadership?.pause ?? null,
    putReplayDelay: ({ id, seconds }) => {
      const ruleset = rulesetOf(this.#options.node.status());
      return seconds > 0 && ruleset !== undefined && memberOf(ruleset, nodeId(id)) !== undefined
        ? Promise.reject(refuse(`${id} may be needed to lead, so only an observer can be delayed`))
        : this.#change((record) => withReplayDelay(record, id, seconds));
    },
  };

  /** `quorate status` shows these. */
  get warnings(): string[] {
    return this.#waitsFor === undefined ? [] : [this.#waitsFor];
  }

  end(): void {
    this.#isEnded = true;
    if (!this.#isWorking) {
      this.#rest();
    }
  }

  /** Is called about every second. It doesn't wait for its work, because a handover may take minutes. */
  look(): void {
    if (this.#isWorking || this.#isEnded || this.#options.recordStore.record.leadership === undefined) {
      return;
    }
    this.#isWorking = true;
    this.#keepPause()
      .then(() => this.#keepLeader())
      .catch((error: unknown) =>
        this.#options.node.logger.warn(`can't see to the preferred leader or the pause: ${messageOf(error)}`),
      )
      .finally(() => {
        this.#isWorking = false;
        if (this.#isEnded) {
          this.#rest();
        }
      });
  }

  #change(edit: (record: ClusterRecord) => ClusterRecord): Promise<Done> {
    return this.#options.recordStore
      .change((stored) => ({ ...stored, record: edit(stored.record) }))
      .then(() => ({}));
  }

  #edit(edit: (before: RecordedLeadership, record: ClusterRecord) => RecordedLeadership): Promise<Done> {
    return this.#change((record) => ({
      ...record,
      leadership: edit(record.leadership ?? { version: 0 }, record),
    }));
  }

  /** Stores a decision with a new version, so that it outranks what other nodes still report. */
  #decide(edit: (before: RecordedLeadership) => RecordedLeadership): Promise<Done> {
    return this.#edit((before, { version }) => ({ ...edit(before), version: version + 1 }));
  }

  async #keepPause(): Promise<void> {
    const { node, recordStore } = this.#options;
    const status = node.status();
    const pause = status.leadership?.pause;
    if (pause === undefined) {
      return;
    }
    if (pause.leftMs === 0 && leadsWithQuorum(status)) {
      await this.#decide((before) =>
        before.pause?.id === pause.id ? { ...before, pause: undefined } : before,
      );
      return node.logger.info("the pause of automatic failover is over");
    }
    const round = `${pause.id} ${Math.floor(performance.now() / compareMs)}`;
    if (round !== this.#compared) {
      this.#compared = round;
      const peers = pause.leftMs === 0 ? [] : recordStore.peers;
      const counts = await Promise.all(
        peers.map((peer) => manage(peer, "pauseLeft", {}, askMs).catch(() => null)),
      );
      node.decisions.lower(counts.filter((count) => count !== null));
    }
  }

  #rest(): void {
    this.#watch?.session.close();
    this.#watch = undefined;
    this.#state = initialReturn;
    this.#waitsFor = this.#unlogged = undefined;
  }

  #session(own: NodeStatus): CohortSession {
    const { recordStore, node } = this.#options;
    const { peers } = recordStore;
    if (this.#watch?.peers !== peers.join()) {
      this.#rest();
      this.#watch = { session: openSession(own, peers, node.logger), peers: peers.join() };
    }
    return this.#watch.session;
  }

  async #keepLeader(): Promise<void> {
    const { node, recordStore } = this.#options;
    const own = node.status();
    const { returnAfterMs = 0, ...preference } = own.leadership ?? {};
    const ruleset =
      own.state === "leader" && returnAfterMs > 0 && !this.#isEnded ? rulesetOf(own) : undefined;
    if (ruleset === undefined || preferredTo(preference, ruleset, own.node).length === 0) {
      this.#rest();
      return ruleset && this.#forgetAttempts(own, returnAfterMs);
    }
    this.#settled = undefined;
    const session = this.#session(own);
    const step = this.#step(session);
    this.#waitsFor =
      step.kind === "stay" || (step.kind === "handOver" && this.#unlogged === undefined)
        ? undefined
        : `the leadership returns to ${step.to} later: ${this.#unlogged ?? step.reason}`;
    if (step.kind !== "handOver") {
      return;
    }
    // A new leader's copy of the record may be older than its database.
    await recordStore.refresh();
    const obstacle = () => this.#obstacle(session, step.to);
    if ((await obstacle()) !== undefined) {
      this.#state = initialReturn;
      return;
    }
    await this.#edit((before) => ({ ...before, attempts: (before.attempts ?? 0) + 1 }));
    const { to, term, reason } = step;
    const request = { leader: own.node, term, to, reason, options: defaultPlannedChangeOptions };
    node.logger.info(`handing over: ${reason}`);
    const say = (line: string): void => node.logger.info(line);
    const problem = await changeAsPlanned(session, request, say, { ...readiness, obstacle });
    this.#state = initialReturn;
    if (problem !== undefined) {
      node.logger.warn(
        { problem },
        `could not hand over to ${to}, which is preferred; that is tried again later`,
      );
    }
  }

  #busy(session: CohortSession): string | null {
    const backup = session
      .statuses()
      .find((each) => readReport(each.backup)?.running?.what.endsWith(" backup"));
    return this.#options.busy?.() ?? (backup === undefined ? null : `${backup.node} makes a backup`);
  }

  #step(session: CohortSession): ReturnType<typeof stepReturn>["step"] {
    const { node, recordStore } = this.#options;
    const look = {
      observation: session.observation(),
      own: node.status().node,
      busy: this.#busy(session),
      attempts: recordStore.record.leadership?.attempts ?? 0,
    };
    const { state, step } = stepReturn(this.#state, look, defaultDetectorOptions);
    this.#state = state;
    return step;
  }

  /**
   * Returns why the handover must wait. It is asked again just before the clients are held. The other shards are
   * asked because only home knows of a job for all shards.
   */
  async #obstacle(session: CohortSession, to: NodeId): Promise<string | undefined> {
    const asked = this.#options
      .otherShards()
      .flatMap(({ name, sidecars }) =>
        sidecars.map((each) => forCluster(name, () => manage(sidecarAddress(each), "describe", {}, askMs))),
      );
    const views = await Promise.all(asked.map((each) => each.catch(() => undefined)));
    const job = views
      .flatMap((view) => (view?.jobs?.isLeader === true ? (runningJob(view.jobs.jobs) ?? []) : []))
      .find(({ isForAllShards }) => isForAllShards);
    if (job !== undefined) {
      return `"${job.command}" runs`;
    }
    const { dir, ports } = this.#options.node.config;
    [this.#unlogged] = await unloggedLosses({
      socketDirectory: nodePaths(dir).run,
      port: ports.postgres,
    }).catch((error: unknown) => [`the unlogged tables can't be listed: ${messageOf(error)}`]);
    if (this.#unlogged !== undefined) {
      return this.#unlogged;
    }
    const step = this.#isEnded ? undefined : this.#step(session);
    // The attempt that is under way has already doubled the waiting time, so only the health of the node counts here.
    const isSound =
      step !== undefined && step.kind !== "stay" && step.to === to && this.#state.soundSince.has(to);
    return isSound ? undefined : step?.kind === "wait" ? step.reason : `${to} is no longer the one to lead`;
  }

  async #forgetAttempts(own: NodeStatus, returnAfterMs: number): Promise<void> {
    if (this.#settled?.term !== own.term) {
      this.#settled = { term: own.term, sinceMs: performance.now() };
    }
    const isSettled = performance.now() - this.#settled.sinceMs >= settledAfterMs(returnAfterMs);
    if (
      isSettled &&
      (this.#options.recordStore.record.leadership?.attempts ?? 0) > 0 &&
      leadsWithQuorum(own)
    ) {
      await this.#edit((before) => ({ ...before, attempts: 0 }));
    }
  }
}
