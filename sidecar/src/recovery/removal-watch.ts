/**
 * Finds out whether this machine still belongs to its cluster. Machines that were given up may come back together,
 * and be a quorum under the rules that they know, which would be a split brain. So a node that misses another one
 * asks it, and checks the archive. If the cluster has gone on without this node, it stops its Postgres and its
 * orchestrator for good, and keeps its data. After the promotion of a region the node still belongs to the cluster:
 * it gets the record, whose era fences it.
 */
import {
  conditionOf,
  formats,
  hostPort,
  livePid,
  readStored,
  removeDurable,
  stamped,
  writeCheckedJson,
} from "@quorate/common";
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { type Removal, removalSchema } from "@quorate/config/removal.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { isOfLaterEra } from "@quorate/consensus";
import { connectSidecar } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import type { RecordStore } from "../cluster/record-store.ts";
import type { Part, SidecarEvent } from "../part.ts";
import { followsLeader, workingNodes } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { archiveEnd } from "./archive-end.ts";

export type RemovalWatchOptions = {
  readonly config: SidecarConfig;
  readonly recordStore: RecordStore;
  readonly node: () => SidecarNode;
  readonly changed: () => void;
};

const askTimeoutMs = 2_000;
/** The start of Postgres waits at most this long for the answers. */
const startMs = 3_000;
const askEveryMs = 10_000;
const archiveEveryMs = 300_000;

const addressOf = ({ host, ports }: RecordedNode): string => hostPort(host, ports.grpc);

async function promisedTermOf(node: RecordedNode): Promise<number> {
  const client = connectSidecar(addressOf(node));
  const status = await client.getStatus({ deadlineMs: askTimeoutMs }).catch(() => undefined);
  client.close();
  return status?.promisedTerm ?? 0;
}

export class RemovalWatch implements Part {
  readonly #options: RemovalWatchOptions;
  #removal: Removal | undefined;
  #isAsking = false;
  #isFetching = false;
  /** The situations in which the nodes and the archive were last asked. */
  #asked = "";
  #listed = "";

  constructor(options: RemovalWatchOptions) {
    this.#options = options;
  }

  /** Returns why the node takes no part in its cluster. */
  get hold(): string | undefined {
    if (this.#removal?.leftFor !== undefined) {
      return `the database has left this cluster, so stop this node's service. ${this.#removal.reason}`;
    }
    const advice =
      this.#removal?.term === undefined
        ? "this machine was removed from its cluster, or replaced: stop its service"
        : "this machine waits until the other nodes accept it. If it was removed, stop its service";
    return this.#removal && `${advice}. ${this.#removal.reason}`;
  }

  /** The stock server that has taken the database over, if any. */
  get leftFor(): string | undefined {
    return this.#removal?.leftFor;
  }

  /** Returns when Postgres has ended, and will not start again. The file comes first, in case this process dies. */
  async leave(removal: Removal, mode: "fast" | "immediate"): Promise<void> {
    const node = this.#options.node();
    await writeCheckedJson(this.#file, stamped(formats.marker, removal));
    this.#removal = removal;
    node.cancelCopy("the database has left this cluster");
    const stopped = node.supervisor.stop(mode);
    node.logger.warn(this.hold);
    this.#options.changed();
    await stopped;
  }

  /**
   * If a coordinator has asked for a term of another era, this node's record may be too old to know that era, so it
   * fetches a newer one.
   */
  noticed(event: SidecarEvent): void {
    if (event.kind === "answered" && event.code === "other_era" && !this.#isFetching) {
      this.#isFetching = true;
      void this.#options.recordStore
        .askPeers()
        .catch((error: unknown) => this.#options.node().logger.warn({ err: error }, "can't store the record"))
        .finally(() => {
          this.#isFetching = false;
        });
    }
  }

  get #file(): string {
    return nodePaths(this.#options.config.dir).removed;
  }

  get #others(): RecordedNode[] {
    const { config, recordStore } = this.#options;
    const applies = config.machine !== undefined && config.isTwin !== true;
    return applies ? recordStore.record.nodes.filter(({ id }) => id !== config.node.id) : [];
  }

  /**
   * Runs before Postgres starts. A Postgres that has outlived its sidecar is adopted without waiting for the other
   * nodes.
   */
  async atStart(): Promise<void> {
    const read = await readStored(formats.marker, removalSchema, this.#file);
    if (read.kind === "ok") {
      this.#removal = read.value;
      this.#options.node().logger.error(this.hold);
    } else if (livePid(`${nodePaths(this.#options.config.dir).data}/postmaster.pid`) === undefined) {
      const late = new Promise((resolve) => setTimeout(resolve, startMs).unref());
      await Promise.race([this.#ask(this.#others, true), late]);
    }
  }

  /** Is called every second. It asks nobody while all nodes are working. */
  look(): void {
    const node = this.#options.node();
    const status = node.status();
    if (this.#removal !== undefined && status.pid !== null && status.postgres !== "stopping") {
      void this.#stopPostgres();
    }
    const isFinal = this.#removal !== undefined && this.#removal.term === undefined;
    if (isFinal || this.#isAsking || node.sleep.isSuspended || followsLeader(status)) {
      return;
    }
    const working: readonly string[] = status.state === "leader" ? workingNodes(status) : [];
    const missing = this.#others.filter(({ id }) => !working.includes(id));
    const situation = (ms: number): string => `${status.term} ${Math.floor(performance.now() / ms)}`;
    if (missing.length === 0 || this.#asked === situation(askEveryMs)) {
      return;
    }
    const lists = status.state === "leader" && this.#listed !== situation(archiveEveryMs);
    this.#asked = situation(askEveryMs);
    this.#listed = lists ? situation(archiveEveryMs) : this.#listed;
    void this.#ask(missing, lists);
  }

  /** Asks the other nodes, and the archive if `withArchive` is set. It never rejects. */
  async #ask(others: readonly RecordedNode[], withArchive: boolean): Promise<void> {
    const node = this.#options.node();
    const hear = async (other: RecordedNode): Promise<boolean> => {
      try {
        await this.#options.recordStore.adopt(await manage(addressOf(other), "record", {}, askTimeoutMs));
        return true;
      } catch (error) {
        if (conditionOf(error) === "certificate_revoked") {
          await this.#remove({ reason: `${other.id} says that its certificate is revoked` });
        }
        return false;
      }
    };
    this.#isAsking = true;
    try {
      const areAllThere = (await Promise.all(others.map(hear))).every(Boolean);
      const doubted = this.#removal?.term;
      if (doubted !== undefined && (await this.#isAcceptedIn(doubted))) {
        await this.restore();
      } else if (withArchive && !areAllThere && this.#removal === undefined) {
        await this.#lookIntoArchive();
      }
    } catch (error) {
      node.logger.warn({ err: error }, "can't find out whether this machine still belongs to its cluster");
    } finally {
      this.#isAsking = false;
    }
  }

  async #isAcceptedIn(term: number): Promise<boolean> {
    return (await Promise.all(this.#others.map(promisedTermOf))).some((each) => each >= term);
  }

  async #lookIntoArchive(): Promise<void> {
    const { config, recordStore } = this.#options;
    const node = this.#options.node();
    if (config.backup === undefined || node.promise === null || !node.data.exists()) {
      return;
    }
    const end = await archiveEnd(config, await node.data.systemIdentifier());
    const known = (): number => Math.max(node.promise?.term ?? 0, recordStore.record.recovery?.term ?? 0);
    if (typeof end === "object" && isOfLaterEra(end.term, known()) && !(await this.#isAcceptedIn(end.term))) {
      const reason = `The archive shows that the cluster was recovered without it, in term ${end.term}`;
      await this.#remove({ reason, term: end.term });
    }
  }

  async #remove(removal: Removal): Promise<void> {
    if (this.#removal !== undefined && this.#removal.term === undefined) {
      return;
    }
    this.#removal = removal;
    this.#options.node().logger.error(this.hold);
    this.#options.changed();
    await Promise.all([this.#stopPostgres(), writeCheckedJson(this.#file, stamped(formats.marker, removal))]);
  }

  /** The stop is immediate, because a leader without its quorum could not finish a checkpoint. */
  async #stopPostgres(): Promise<void> {
    const node = this.#options.node();
    node.cancelCopy("this machine was removed from its cluster");
    if (node.supervisor.pid !== null) {
      await node.supervisor
        .stop("immediate")
        .catch((error: unknown) => node.logger.error({ err: error }, "can't stop Postgres"));
    }
  }

  async restore(): Promise<void> {
    const node = this.#options.node();
    await removeDurable(this.#file);
    this.#removal = undefined;
    node.logger.info("the cluster accepts this machine, so it takes part again");
    this.#options.changed();
    if (!node.memory.current.operatorStopped) {
      await node.supervisor.start();
    }
  }
}
