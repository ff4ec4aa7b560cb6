/**
 * What an operation tells while it works: events to a reporter. Whoever performs the operation supplies the reporter,
 * and decides what is printed, sent or stored.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { JobStatus, WorkflowStatus } from "./jobs/view.ts";
import type { ShardPicture } from "./shards/view.ts";
import type { ClusterPicture } from "./status/cluster-status.ts";
import type { StoryLine } from "./status/log-lines.ts";

export { shellWord } from "./shell-word.ts";

/** `progress`: what is done, found or waited for. `note`: in words what the result has as data. */
export type TextEvent = {
  readonly kind: "progress" | "note" | "warning";
  readonly text: string;
  /** It continues the text, but only for a person: it must not get into a log. */
  readonly secret?: string;
};

/** All of them are JSON. `footer`: for a screen that is redrawn. */
export type Event =
  | TextEvent
  /** The cluster has been found. `dir`: of home, if it is local. */
  | { readonly kind: "found"; readonly dir: string; readonly isAllShards: boolean }
  /** The result of an operation that goes on running, like `up` in the foreground. */
  | { readonly kind: "ready"; readonly result: object }
  | { readonly kind: "log"; readonly line: StoryLine }
  | {
      readonly kind: "status";
      readonly picture: ClusterPicture;
      readonly jobs: readonly JobStatus[];
      readonly workflows: readonly WorkflowStatus[];
      readonly footer: string;
    }
  | { readonly kind: "shards"; readonly shards: readonly ShardPicture[]; readonly footer: string };

export interface Reporter {
  event(event: Event): void | Promise<void>;
  /** This is present only if a person can answer. */
  readonly ask?: ((question: string) => Promise<string>) | undefined;
  /** Writes what is buffered, before another program replaces this process. */
  flush?(): Promise<void>;
  /** Runs this once the operation's result has been written, and not if that fails. */
  afterResult?(action: () => Promise<unknown>): void;
  /** A person watches. */
  readonly hasScreen?: boolean;
}

/** What one operation has reported so far. */
type Report = { readonly reporter: Reporter; readonly steps: string[]; readonly fields: object };

const reports = new AsyncLocalStorage<Report>();
let outside: Reporter = { event: () => undefined };

/** All that `work` reports goes to `reporter`, also if other operations run in this process meanwhile. */
export function reportingTo<T>(reporter: Reporter, work: () => T): T {
  return reports.run({ reporter, steps: [], fields: {} }, work);
}

/** For a program that calls this package outside of an operation. Without it, those events are dropped. */
export function reportByDefault(reporter: Reporter): void {
  outside = reporter;
}

/** Texts only, for a program's log. */
export const linesTo = (output: Pick<Console, "log" | "error">): Reporter => ({
  event: (event) =>
    "text" in event ? output[event.kind === "warning" ? "error" : "log"](event.text) : undefined,
});

export const reporter = (): Reporter => reports.getStore()?.reporter ?? outside;

/** For what is true only when the caller has the result. */
export async function afterResult(action: () => Promise<unknown>): Promise<void> {
  const present = reporter();
  if (present.afterResult === undefined) {
    await action();
  } else {
    present.afterResult(AsyncLocalStorage.bind(action));
  }
}

export function say(text: string): void {
  reports.getStore()?.steps.push(text.trim());
  void reporter().event({ kind: "progress", text });
}

export function note(text: string): void {
  void reporter().event({ kind: "note", text });
}

export function warn(text: string): void {
  void reporter().event({ kind: "warning", text });
}

export type Done = { readonly done: true; readonly steps: readonly string[] };

/** A step adds to what `done` returns. */
export function addToResult(fields: object): void {
  Object.assign(reports.getStore()?.fields ?? {}, fields);
}

/** The result of a change that consists of steps: what was done and waited for. */
export function done<Fields extends object>(fields?: Fields): Done & Fields {
  const report = reports.getStore();
  return { done: true, ...report?.fields, ...(fields as Fields), steps: [...(report?.steps ?? [])] };
}

export const counted = (count: number, noun: string): string =>
  `${count.toLocaleString("en-US")} ${noun}${count === 1 ? "" : "s"}`;

/** The end of a dry run. Returns its plan. */
export function showSteps(steps: string[]): { steps: string[] } {
  say(`${steps.map((step, at) => `${at + 1}. ${step}`).join("\n")}\nNothing has been changed.`);
  return { steps };
}
