/** One node's part in a major upgrade in place: a two-phase commit of new data directories (docs/internals/decisions.md#0023-upgrade-in-place). */
import { messageOf, type PostgresOwner } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { term } from "@quorate/consensus";
import { useClientAccess } from "@quorate/proto";
import type { InPlacePhase, InPlacePlan, InPlaceStep, inPlaceOperations } from "@quorate/proto/in-place.ts";
import { manage, type OperationHandlers } from "@quorate/proto/management.ts";
import type { NodeBundles } from "../bundles/node-bundles.ts";
import { refuse } from "../cluster/record-store.ts";
import type { Part } from "../part.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { Drain } from "./drain.ts";
import { makeWork, removeWork, type Stored, store, upgradePaths } from "./files.ts";
import { limitLingering, mustBeArchived, queuesMustBeEmpty } from "./last-wal.ts";
import { decides, holds, ownStep, whatHasChanged } from "./rules.ts";
import { pack, unpack } from "./transfer.ts";
import { UpgradeWorkspace } from "./workspace.ts";

type Parts = {
  readonly config: SidecarConfig;
  readonly owner: PostgresOwner;
  readonly node: SidecarNode;
  readonly bundles?: Pick<NodeBundles, "nextPrograms">;
  /** Restarts the sidecar, because it is the next sidecar that exchanges the data directories. */
  readonly restart: () => void;
};

const pollMs = 1_000;
const askTimeoutMs = 5_000;
/** Running transactions get this long to finish. */
const drainMs = 3_000;
const stopTimeoutMs = 300_000;

/** One upgrade, from its first step to its outcome. */
class Attempt {
  readonly #parts: Parts;
  #stored: Stored;
  /** After "restarting", only the file knows the phase, so this process must change nothing any more. */
  #progress: "running" | "stopped" | "hasData" | "restarting" = "running";
  #heardAtMs = performance.now();
  #last: Promise<unknown> = Promise.resolve();
  #digests: Record<string, string> = {};
  readonly #ticker = new Ticker(pollMs, () => this.#tick());
  readonly #drain = new Drain();
  readonly #abort = new AbortController();
  readonly #readers = new Map<string, ReturnType<typeof pack>>();

  constructor(parts: Parts, stored: Stored) {
    this.#parts = parts;
    this.#stored = stored;
  }

  get stored(): Stored {
    return this.#stored;
  }

  get #isSource(): boolean {
    return this.#stored.source.id === this.#parts.config.node.id;
  }

  get #decides(): boolean {
    const { cluster, node } = this.#parts.config;
    return decides(this.#stored, cluster, node.id);
  }

  get digests(): Record<string, string> {
    return this.#digests;
  }

  /** Takes the step that the command has asked for. */
  async step(step: InPlaceStep): Promise<void> {
    this.#heardAtMs = performance.now();
    if (step === "attend") {
      // Without its followers, the leader's stop would wait for minutes.
      const { phase } = this.#parts.node.supervisor;
      return this.#need(phase !== "crashed" && phase !== "failed", "continue, because its Postgres is down");
    }
    await this.#inTurn(step, step === "switch" ? ["ready", "decided"] : ["held"]);
  }

  async read(reader: string): Promise<string> {
    const { config, owner } = this.#parts;
    this.#need(this.#isSource && this.#progress === "hasData", "send its data");
    const pieces =
      this.#readers.get(reader) ?? pack(upgradePaths(config.dir).upgraded, owner, this.#abort.signal);
    this.#readers.set(reader, pieces);
    const { value } = await pieces.next();
    this.#need(value !== undefined, "send its data twice");
    return String(value);
  }

  #need(condition: boolean, what: string): void {
    if (!condition) {
      const why = this.#stored.phase === "givenUp" ? "has given the upgrade up" : `can't ${what} now`;
      throw refuse(`${this.#parts.config.node.id} ${why}`);
    }
  }

  #inTurn(step: Exclude<InPlaceStep, "attend">, phases: readonly InPlacePhase[]): Promise<void> {
    if (step === "giveUp") {
      this.#abort.abort(refuse(`${this.#parts.config.node.id} has given the upgrade up`));
    }
    const actions = {
      drain: () => this.#drainShard(),
      stop: () => this.#stop().finally(() => this.#drain.end()),
      makeData: () => this.#makeData(),
      ready: () => this.#vote("ready"),
      decide: () => this.#vote("decided"),
      switch: () => this.#enter("decided").then(() => this.#restart()),
      giveUp: () => this.#giveUp(),
    };
    const done = this.#last.then(() => {
      this.#need(
        phases.includes(this.#stored.phase) && this.#progress !== "restarting",
        `take the step ${step}`,
      );
      return actions[step]();
    });
    this.#last = done.catch(() => undefined);
    return done;
  }

  #drainShard(): Promise<void> {
    const { dir, ports } = this.#parts.config;
    this.#need(this.#isSource && this.#progress === "running", "end its transactions");
    return this.#drain.run(
      { socketDirectory: nodePaths(dir).run, port: ports.postgres },
      drainMs,
      this.#abort.signal,
    );
  }

  async #stop(): Promise<void> {
    const { node, config } = this.#parts;
    const { data } = nodePaths(config.dir);
    if (this.#isSource) {
      const request = {
        kind: "quiesce",
        term: term(this.#stored.term),
        on: true,
        timeoutMs: drainMs,
      } as const;
      await node.submit(request, { signal: this.#abort.signal, timeoutMs: 2 * drainMs });
    }
    // A leader that has lost its quorum would wait for it.
    const hurry = (): void => node.supervisor.hurry();
    this.#abort.signal.throwIfAborted();
    this.#abort.signal.addEventListener("abort", hurry);
    await node.supervisor
      .stop("fast", stopTimeoutMs)
      .finally(limitLingering(data, hurry))
      .finally(() => this.#abort.signal.removeEventListener("abort", hurry));
    mustBeUnchanged(this.#stored, node);
    if (this.#stored.needsArchive === true) {
      if (this.#isSource) {
        await mustBeArchived(data, config.node.id);
      }
      await queuesMustBeEmpty(config.dir, config.node.id);
    }
    this.#progress = "stopped";
  }

  async #makeData(): Promise<void> {
    const { config, node, owner, bundles } = this.#parts;
    const { id, major, binDir, source, shards } = this.#stored;
    const { signal } = this.#abort;
    this.#need(this.#progress === "stopped", "make its new data");
    await makeWork(config.dir, owner);
    const programs = (await bundles?.nextPrograms({ major, binDir })) ?? binDir;
    const workshop = new UpgradeWorkspace(node.config, programs, owner, signal);
    const next = () => manage(source.address, "inPlaceRead", { id, reader: config.node.id });
    if (this.#isSource) {
      this.#digests = await workshop.upgrade(shards?.identifiers);
    } else {
      await unpack(upgradePaths(config.dir).upgraded, owner, signal, next);
    }
    await workshop.finish();
    this.#progress = "hasData";
  }

  /** The last vote is the decision. It is that of the source node, or with shards that of home's source node. */
  async #vote(phase: "ready" | "decided"): Promise<void> {
    this.#abort.signal.throwIfAborted();
    this.#need(this.#progress === "hasData" && this.#decides === (phase === "decided"), "agree");
    mustBeUnchanged(this.#stored, this.#parts.node);
    if (this.#decides && (await this.#askPeers()).some((each) => each !== "ready")) {
      throw refuse("not every node says that it is ready");
    }
    await this.#enter(phase).catch((error: unknown) => {
      // The vote may be on disk despite the error. Only a restart, which reads the file, can tell.
      this.#restart();
      throw error;
    });
  }

  #restart(): void {
    this.#progress = "restarting";
    setImmediate(this.#parts.restart);
  }

  /** The new data goes first, because it may have filled the disk. */
  async #giveUp(): Promise<void> {
    const { config, node } = this.#parts;
    this.#drain.end();
    await removeWork(config.dir);
    await this.#enter("givenUp");
    if (!node.memory.current.operatorStopped) {
      await node.supervisor.start();
    }
  }

  async #enter(phase: InPlacePhase): Promise<void> {
    this.#stored = await store(this.#parts.config.dir, { ...this.#stored, phase });
    this.#parts.node.logger.info({ phase, major: this.#stored.major }, "upgrade in place");
  }

  #askPeers(): Promise<(InPlacePhase | null)[]> {
    const { id, peers, shards } = this.#stored;
    const ofOthers = Object.entries(shards?.peers ?? {}).flatMap(([cluster, addresses]) => {
      useClientAccess({ ...this.#parts.config, cluster }, addresses);
      return addresses;
    });
    return Promise.all(
      [...peers, ...ofOthers].map((peer) =>
        manage(peer, "inPlacePhase", { id }, askTimeoutMs).catch(() => null),
      ),
    );
  }

  start(): void {
    if (holds(this.#stored.phase)) {
      this.#ticker.start();
    }
  }

  /** Takes the step that the node must take by itself if the command has gone. */
  async #tick(): Promise<void> {
    try {
      const { phase } = this.#stored;
      const peers = phase === "ready" ? await this.#askPeers() : [];
      const step = ownStep(phase, performance.now() - this.#heardAtMs, peers);
      if (step !== undefined && this.#progress !== "restarting") {
        await this.#inTurn(step, [phase]);
      }
    } catch (error) {
      this.#parts.node.logger.warn(`upgrade in place: ${messageOf(error)}`);
    }
    if (!holds(this.#stored.phase)) {
      void this.#ticker.stop();
    }
  }
}

function mustBeUnchanged(plan: InPlacePlan, node: SidecarNode): void {
  const change = whatHasChanged(plan, node.status());
  if (change !== undefined) {
    throw refuse(change);
  }
}

export class Participant implements Part {
  readonly #parts: Parts;
  #attempt: Attempt | undefined;
  #isBusy = false;

  constructor(parts: Parts, stored: Stored | undefined) {
    this.#parts = parts;
    this.#attempt = stored && new Attempt(parts, stored);
  }

  start(): void {
    this.#attempt?.start();
  }

  /** Why the node starts no Postgres, and refuses coordinators. */
  get hold(): string | undefined {
    const stored = this.#attempt?.stored;
    if (stored === undefined || !holds(stored.phase)) {
      return undefined;
    }
    const decider = stored.shards === undefined ? stored.source.id : `the leader of ${stored.shards.home}`;
    const waits = stored.phase === "ready" ? `, and waits for the decision of ${decider}` : "";
    return `it is being upgraded to PostgreSQL ${stored.major}${waits} (docs/upgrade-in-place.md)`;
  }

  get handlers(): Pick<OperationHandlers, keyof typeof inPlaceOperations> {
    const { config, node, owner } = this.#parts;
    return {
      inPlaceState: async () => ({ isUnderWay: this.hold !== undefined, major: majorOfNode(config.dir) }),
      inPlaceCheck: ({ major, binDir, shards = [], bundles }, signal) =>
        this.#alone(async () => {
          const programs = (await this.#parts.bundles?.nextPrograms({ major, binDir }, bundles)) ?? binDir;
          return new UpgradeWorkspace(node.config, programs, owner, signal)
            .check(node.status().state === "leader", shards)
            .finally(() => removeWork(config.dir));
        }),
      inPlaceHold: (plan) => this.#alone(() => this.#begin(plan)).then(() => ({})),
      inPlaceStep: async ({ id, step }) => {
        const attempt = this.#named(id);
        await attempt.step(step);
        return step === "makeData" ? { digests: attempt.digests } : {};
      },
      inPlacePhase: async ({ id }) => (this.#attempt?.stored.id === id ? this.#attempt.stored.phase : null),
      inPlaceRead: async ({ id, reader }) => this.#named(id).read(reader),
    };
  }

  async #begin(plan: InPlacePlan): Promise<void> {
    const { config, node } = this.#parts;
    const { id } = config.node;
    mustBeUnchanged(plan, node);
    const role = plan.source.id === id ? "leader" : "follower";
    if (node.status().state !== role) {
      throw refuse(`${id} is no longer a ${role}`);
    }
    this.#attempt = new Attempt(this.#parts, await store(config.dir, { ...plan, phase: "held" }));
    this.start();
  }

  #named(id: string): Attempt {
    if (this.#attempt?.stored.id !== id) {
      throw refuse(`${this.#parts.config.node.id} doesn't take part in this upgrade`);
    }
    return this.#attempt;
  }

  /** Only one check or upgrade may run at a time, because they use the same directory. */
  async #alone<T>(work: () => Promise<T>): Promise<T> {
    if (this.#isBusy || this.hold !== undefined) {
      throw refuse(`another command checks or upgrades ${this.#parts.config.node.id}: wait for its end`);
    }
    this.#isBusy = true;
    return await work().finally(() => {
      this.#isBusy = false;
    });
  }
}
