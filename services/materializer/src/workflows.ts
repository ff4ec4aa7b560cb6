/** Runs all unfinished workflows of a cluster, as long as there are any. */
import { isDeepStrictEqual } from "node:util";
import { checkFormat, formats, type Logger } from "@quorate/common";
import type { Mover } from "./mover.ts";
import { unfinishedWorkflows, type Workflow } from "./records.ts";
import { type RunnerOptions, runWorkflow } from "./runner.ts";
import { connect, type Server, scoped, shared } from "./server.ts";

export type WorkflowsOptions = Pick<RunnerOptions, "signal" | "limits" | "beforeStep"> & {
  /** The database "postgres" of the leader. */
  readonly records: Server;
  readonly moverOf: (workflow: Workflow, logger: Logger) => Mover;
  /** Returns the workflow with its secrets opened. */
  readonly opened?: (workflow: Workflow) => Promise<Workflow>;
  readonly logger: Logger;
};

type Run = { workflow: Workflow; made?: Mover };

/** Fails if the records can't be reached: this node may no longer lead. */
export function runWorkflows({
  records,
  moverOf,
  opened = async (each) => each,
  logger: parent,
  ...more
}: WorkflowsOptions): Promise<void> {
  return scoped(more.signal, async (signal) => {
    const client = (await connect(records, signal)).setMaxListeners(0);
    const session = shared(client);
    const over = Promise.withResolvers<void>();
    const running = new Map<string, Run>();
    const look = async (): Promise<void> => {
      for (const workflow of await Promise.all((await unfinishedWorkflows(session)).map(opened))) {
        const known = running.get(workflow.id);
        if (known !== undefined) {
          if (!isDeepStrictEqual(known.workflow.wish, workflow.wish)) {
            known.workflow = workflow;
            known.made?.renew?.(workflow.wish);
          }
          continue;
        }
        const logger = parent.child({ workflow: workflow.name });
        const run: Run = { workflow };
        running.set(workflow.id, run);
        const mover = (): Mover => {
          checkFormat(formats.workflow, run.workflow.wish, `the workflow ${workflow.name}`);
          run.made ??= moverOf(run.workflow, logger);
          return run.made;
        };
        runWorkflow({ ...more, id: workflow.id, mover, session, news: client, signal, logger })
          .then(() => running.delete(workflow.id))
          .then(look)
          .catch(over.reject);
      }
      if (running.size === 0) {
        over.resolve();
      }
    };
    client.on("error", over.reject).on("notification", () => look().catch(over.reject));
    // Two runners would take the turn from each other for ever.
    session
      .query("select quorate.workflow_lock(hashtext('quorate_workflows'), 0); listen quorate_workflows")
      .then(look)
      .catch(over.reject);
    await over.promise;
  });
}
