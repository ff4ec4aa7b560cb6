/**
 * What the body of an operation tells its job. A job's next runner starts the body again from its beginning, so the
 * body either looks at what is there, or remembers it here. Outside of a job nothing is stored.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { z } from "zod";
import { cliErrors } from "../error-codes.ts";

export interface Steps {
  /** An earlier runner may have done a part of the work. */
  readonly isResumed: boolean;
  /** Throws if this process must not go on. */
  check(): void;
  /** Returns when the cluster has stored it. Throws like `check`. */
  commit(step: string | undefined, memory: Readonly<Record<string, unknown>>): Promise<void>;
  recall(key: string): unknown;
  /** Until the returned function is called, the leader that `leader` names learns that the job is at work. */
  worksOn?(leader: () => string | undefined): () => void;
}

const current = new AsyncLocalStorage<Steps>();

export const withSteps = <T>(steps: Steps, work: () => T): T => current.run(steps, work);

export const isInJob = (): boolean => current.getStore() !== undefined;

export const isResumed = (): boolean => current.getStore()?.isResumed === true;

export function checkJob(): void {
  current.getStore()?.check();
}

/** Keeps repairs from overtaking the job on a shard that doesn't store it. `leader` gives a sidecar's address. */
export function worksOn(leader: () => string | undefined): () => void {
  return current.getStore()?.worksOn?.(leader) ?? (() => undefined);
}

/** Call it before the action that `step` names. A runner that has been replaced gets no further. */
export async function commitStep(step: string): Promise<void> {
  await current.getStore()?.commit(step, {});
}

/** The value is JSON, and no secret. */
export async function remember(key: string, value: unknown): Promise<void> {
  await current.getStore()?.commit(undefined, { [key]: value });
}

/** It comes from the database, so it is checked like any input. */
export function recall<T>(key: string, schema: z.ZodType<T>): T | undefined {
  const value = current.getStore()?.recall(key);
  return value === undefined ? undefined : schema.parse(value);
}

/** The first runner chooses, and the later ones get its choice. */
export async function decided<T>(
  key: string,
  schema: z.ZodType<T>,
  choose: () => T | Promise<T>,
): Promise<T> {
  const before = recall(key, schema);
  if (before !== undefined) {
    return before;
  }
  const value = await choose();
  await remember(key, value);
  return value;
}

/** Later runners skip it once it has ended. One that was interrupted is repeated. */
export async function once(step: string, work: () => Promise<unknown>): Promise<void> {
  if (current.getStore()?.recall(step) !== true) {
    await commitStep(step);
    await work();
    await remember(step, true);
  }
}

/** Nobody has agreed to the job, so it is cancelled, and hasn't failed. */
export const declinedError = (message: string): Error =>
  cliErrors.error("refused", message, { details: { isDeclined: true } });

/** A controller needn't try again after this error. */
export const finalError = (message: string): Error =>
  cliErrors.error("refused", message, { details: { isFinal: true } });
