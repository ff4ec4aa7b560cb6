/** Connects the checks with their node: one checker for each run of Postgres, and the answers to other nodes. */
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { Check } from "@quorate/consensus";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { Checker } from "./checker.ts";
import { probes } from "./probes.ts";
import { readProvisions } from "./provisions.ts";

export class NodeChecks {
  readonly #node: SidecarNode;
  readonly #paths: NodePaths;
  #run: { readonly pid: number; readonly checker: Checker } | undefined;

  constructor(node: SidecarNode, paths: NodePaths) {
    this.#node = node;
    this.#paths = paths;
  }

  /** Empty while Postgres doesn't run. */
  get list(): readonly Check[] {
    return this.#checker()?.list ?? [];
  }

  noticed(): void {
    this.#checker()?.noticed(this.#node.status());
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

  /** `quorate status` asks each node to describe itself. */
  around(handlers: Omit<OperationHandlers, "provisions">): OperationHandlers {
    return {
      ...handlers,
      describe: (request, signal) => {
        if (request.recheck === true) {
          this.#checker()?.asked();
        }
        return handlers.describe(request, signal);
      },
      provisions: ({ locales }) => readProvisions({ config: this.#node.config, paths: this.#paths }, locales),
    };
  }
}
