/**
 * Performs an operation in a process of its own, for a program that must outlive it, confine it, or keep many clusters'
 * credentials apart.
 */
import type { Call, Name, Result } from "./operations/index.ts";
import { type Addressing, runWorker, type WorkerOptions } from "./worker-process.ts";

export { type Outcome, outcomeIn, resultOf, type WorkerOptions } from "./worker-process.ts";

/** Other users of the machine can read it. So a password goes through `stdin`, as the file "-". */
export type Request<Of extends Name = Name> = Call<Of> & Addressing;

export async function performInWorker<Of extends Name>(
  request: Request<Of>,
  options: WorkerOptions,
): Promise<Result<Of>> {
  return (await runWorker(request, options)) as Result<Of>;
}
