/** The two classes that `ChildRunner` has replaced. package.json leads their paths here. */
import { ChildRunner } from "../child-runner.ts";
import type { Logger } from "../logging.ts";

export {
  ChildRunner as Supervised,
  type ChildRunnerOptions as SupervisedOptions,
  type ChildSpec,
  restartPauseMs,
} from "../child-runner.ts";

export class OnDemand {
  readonly #runner: ChildRunner;

  constructor(name: string, log: Logger) {
    this.#runner = new ChildRunner({ name, args: [] }, { log, isOnDemand: true });
  }

  need(args: readonly string[], pauseMs: number): void {
    this.#runner.demand(args, pauseMs);
  }

  stop(): void {
    this.#runner.kill();
  }
}
