/**
 * The last steps for a new shard. They follow the mark that it has joined, so the cluster doesn't show whether they are
 * missing. The job remembers that instead, because one of them can wait minutes for the shard's first backup.
 */
import { z } from "zod";
import type { Shard } from "../deployment/deployment.ts";
import { recall, remember } from "../jobs/steps.ts";
import { inheritPreference } from "../leader/leadership.ts";
import { say } from "../report.ts";
import { keepMomentsRestorable } from "./points.ts";

const keyOf = (name: string): string => `${name} has its databases`;

/** Call it before the shard is marked as joined. */
export const rememberNewMember = (name: string): Promise<void> => remember(keyOf(name), true);

/** Whether this job has added the shard. If so, its next runner repeats `finishNewMember`. */
export const isNewMember = (name: string): boolean => recall(keyOf(name), z.boolean()) === true;

export async function finishNewMember(home: Shard, name: string): Promise<void> {
  await keepMomentsRestorable(home);
  await inheritPreference(home, name);
  say(`${name} is a shard now`);
}
