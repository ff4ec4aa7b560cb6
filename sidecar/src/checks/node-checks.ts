/** Connects the checks with their node: one checker for each run of Postgres, and the answers to other nodes. */
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { type Check, needsRestart } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import type { Registry } from "prom-client";
import type { Part } from "../part.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { opensAppDatabase } from "./app-probe.ts";
import { Checker } from "./checker.ts";
import { readOverflowed } from "./overflowed-snapshot.ts";
import { probes } from "./probes.ts";
import { readProvisions } from "./provisions.ts";
import { acceptsLogin } from "./session-probe.ts";
import { registerAgeMetrics } from "./wraparound-metrics.ts";
import { lastAges } from "./wraparound-probe.ts";

/** The restart waits this long, so that the coordinator that has fenced the node gets its answer first. */
const fencedRestartMs = 1_000;

export class NodeChecks implements Part {
  readonly #node: SidecarNode;
  readonly #paths: NodePaths;
  #run: { readonly pid: number; readonly checker: Checker } | undefined;
  #fencedAtMs: number | undefined;

  constructor(node: SidecarNode, paths: NodePaths) {
    this.#node = node;
    this.#paths = paths;
  }

  /** Empty while Postgres doesn't run. */
  get list(): readonly Check[] {
    return this.#checker()?.list ?? [];
  }

  /** They are 0 until the first round has seen them. */
  get ages(): ReturnType<typeof lastAges> {
    return this.#checker()?.kept(lastAges) ?? lastAges();
  }

  registerMetrics(registry: Registry): void {
    registerAgeMetrics(registry, () => this.ages);
  }

  noticed(): void {
    const status = this.#node.status();
    this.#checker()?.noticed(status);
    this.#restartIfFenced(status);
  }

  /**
   * Orchestrators repair only the nodes of a leader. But an election may need the WAL of a server that accepts no
   * connection. While it is fenced, it acknowledges nothing, so a restart takes nothing away.
   */
  #restartIfFenced(status: NodeStatus): void {
    if (status.state !== "fenced" || status.sleep !== undefined || !needsRestart(status)) {
      this.#fencedAtMs = undefined;
      return;
    }
    this.#fencedAtMs ??= performance.now();
    if (performance.now() - this.#fencedAtMs >= fencedRestartMs && !status.operatorStopped) {
      const { supervisor, logger } = this.#node;
      this.#fencedAtMs = undefined;
      logger.warn("restarting Postgres, because it accepts no new session");
      supervisor
        .restart("immediate", supervisor.run)
        .catch((error: unknown) => logger.error({ err: error }, "could not restart Postgres"));
    }
  }

  #checker(): Checker | undefined {
    const node = this.#node;
    const { pid, phase } = node.supervisor;
    if (pid === null || phase !== "running") {
      return undefined;
    }
    if (this.#run?.pid !== pid) {
      const checker = new Checker({
        probes,
        seemsWell: async (facts) => (await acceptsLogin(facts)) && (await opensAppDatabase(facts)),
        paths: this.#paths,
        config: () => node.config,
        status: () => node.status(),
        followed: () => node.memory.current.follow,
        changed: () => node.watchers.publish(),
        logger: node.logger,
      });
      this.#run = { pid, checker };
    }
    return this.#run.checker;
  }

  /**
   * Adds the checks to the handlers. `quorate status` asks each node to describe itself, which may begin a new round.
   */
  around(handlers: Omit<OperationHandlers, "provisions" | "overflowedTransactions">): OperationHandlers {
    return {
      ...handlers,
      describe: (request, signal) => {
        if (request.recheck === true) {
          this.#checker()?.asked();
        }
        return handlers.describe(request, signal);
      },
      provisions: ({ locales }) => readProvisions({ config: this.#node.config, paths: this.#paths }, locales),
      overflowedTransactions: () => readOverflowed({ config: this.#node.config, paths: this.#paths }),
    };
  }
}
