/** Pure: jobs for people, and for --json. */
import { type Job, type JobsView, maxJobAttempts } from "@quorate/config/jobs.ts";
import { shownSetting } from "@quorate/config/record-changes.ts";
import type { Description } from "@quorate/proto/management.ts";
import type { z } from "zod";
import { shellWord } from "../shell-word.ts";

export type JobStatus = {
  readonly id: string;
  readonly command: string;
  readonly by: string;
  readonly startedAt: string;
  /** `interrupted`: it is unfinished, and nobody runs it at the moment. */
  readonly state: Job["state"] | "interrupted";
  readonly step: string | null;
  readonly error: string | null;
  /** By controllers. */
  readonly attempts: number;
  readonly isAbandoned: boolean;
};

/** The leader's list, otherwise that of the newest record. */
export function presentJobs(described: readonly Pick<Description, "jobs" | "record">[]): JobsView {
  const views = described
    .toSorted((a, b) => b.record.version - a.record.version)
    .flatMap(({ jobs }) => jobs ?? []);
  return views.find(({ isLeader }) => isLeader) ?? views[0] ?? { jobs: [], isLeader: false, isSilent: false };
}

export function jobStatuses({ jobs, isSilent }: JobsView): JobStatus[] {
  return jobs.map(({ id, command, by, startedAt, state, step, error, attempts, isAbandoned }) => ({
    id,
    command,
    by,
    startedAt,
    state: state === "running" && isSilent ? "interrupted" : state,
    step,
    error: error?.message ?? null,
    attempts,
    isAbandoned,
  }));
}

/** A job's command for a login that may only look. A value is a word of the shell. */
export const withoutValues = (command: string): string =>
  command.replace(/=(?:'[^']*'|"'"|\\'|[^\s'])+/g, "=…");

/** Returns a warning for each job that needs attention. Everybody who may look sees it. */
export function jobWarnings(jobs: readonly JobStatus[]): string[] {
  return jobs.flatMap(({ command: whole, state, error, isAbandoned }) => {
    const command = withoutValues(whole);
    if (isAbandoned) {
      return `JOB FAILED: "${command}": ${error}. Run it again, or dismiss it with "quorate job cancel".`;
    }
    return state === "interrupted"
      ? `JOB INTERRUPTED: "${command}". If it doesn't continue by itself, run it again, or run "quorate job cancel".`
      : [];
  });
}

export function runningJobLines(jobs: readonly JobStatus[]): string[] {
  return jobs
    .filter(({ state }) => state === "running")
    .map(({ command, by, startedAt, step, error, attempts }) =>
      [
        `job: "${command}" runs, by ${by} since ${startedAt}`,
        step ?? [],
        error === null ? [] : `attempt ${attempts} of ${maxJobAttempts}, after: ${error}`,
      ]
        .flat()
        .join("; "),
    );
}

export type WorkflowStatus = NonNullable<Description["workflows"]>[number];

export const workflowsOf = (described: readonly Pick<Description, "workflows">[]): WorkflowStatus[] =>
  described.flatMap(({ workflows }) => workflows ?? []);

export function workflowLines(workflows: readonly WorkflowStatus[]): string[] {
  return workflows.map(
    ({ name, state, hasProblem }) =>
      `workflow: ${name} is ${state}${hasProblem ? ", and has a PROBLEM" : ""}; see "quorate workflow show ${shellWord(name)}"`,
  );
}

/** Without what means the same as nothing, so that the command line's input equals the web page's. */
export function essenceOf(input: Readonly<Record<string, unknown>>): Record<string, unknown> {
  const isEmpty = (value: unknown): boolean =>
    value === undefined ||
    value === false ||
    (typeof value === "object" && Object.keys(value ?? {}).length === 0);
  return JSON.parse(
    JSON.stringify(Object.fromEntries(Object.entries(input).filter(([, each]) => !isEmpty(each)))),
  );
}

const withNameOption = ["restore", "import", "move", "alter", "materialize"];

/** It is stored and shown, so it leaves out the values of settings that may be secrets. */
export function commandOf(
  name: string,
  schema: z.ZodObject,
  input: Readonly<Record<string, unknown>>,
  where: Readonly<Record<string, string | undefined>>,
): string {
  const required = schema.safeParse({}).error?.issues.map(({ path }) => path[0]) ?? [];
  const words = Object.entries(essenceOf({ ...input, ...where })).flatMap(([key, value]) => {
    const option = `--${key.replace(/[A-Z]/g, "-$&").toLowerCase()}`;
    if (value === true) {
      return option;
    }
    if (typeof value === "object" && !Array.isArray(value)) {
      return Object.entries(value ?? {}).map(([setting, each]) => {
        const shown = shownSetting(setting, each);
        return `${shellWord(setting)}=${shown === "…" ? shown : shellWord(shown)}`;
      });
    }
    const isArgument =
      key === "ids" || key === (withNameOption.includes(name) ? "word" : "name") || required.includes(key);
    return [value].flat().flatMap((each) => [...(isArgument ? [] : [option]), shellWord(String(each))]);
  });
  return ["quorate", name, ...words].join(" ");
}
