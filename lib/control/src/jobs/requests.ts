/**
 * The requests of unfinished jobs, in the directory of a local cluster or a fleet. Its owner may be root, or hold the
 * keys to all hosts. So a controller of that directory runs only what the owner has written here, and never an
 * operation that it finds in a database.
 */
import { existsSync, mkdirSync, readdirSync, rmSync, statSync } from "node:fs";
import path from "node:path";
import { checkFormat, formats, readJsonFile, stamped, writeDurable } from "@quorate/common";
import type { Job } from "@quorate/config/jobs.ts";
import type { Shard } from "../deployment/deployment.ts";
import { lookAtJobs } from "./store.ts";

export type JobRequest = Pick<Job, "id" | "name" | "input"> & {
  readonly shard?: string | undefined;
  readonly tenant?: string | undefined;
};

/** A request is written before its job begins. */
const beginMs = 600_000;

const directoryOf = (dir: string): string => path.join(dir, "jobs");
const fileOf = (dir: string, id: string): string => path.join(directoryOf(dir), `${id}.json`);

export async function writeRequest(dir: string, request: JobRequest): Promise<void> {
  mkdirSync(directoryOf(dir), { recursive: true, mode: 0o700 });
  await writeDurable(fileOf(dir, request.id), JSON.stringify(stamped(formats.jobRequest, request)));
}

export function removeRequest(dir: string, id: string): void {
  rmSync(fileOf(dir, id), { force: true });
}

export function readRequests(dir: string): JobRequest[] {
  const names = existsSync(directoryOf(dir)) ? readdirSync(directoryOf(dir)) : [];
  return names
    .filter((name) => /^[\da-f-]+\.json$/.test(name))
    .flatMap((name) => {
      try {
        const request = readJsonFile<JobRequest>(path.join(directoryOf(dir), name));
        checkFormat(formats.jobRequest, request, name);
        return [request];
      } catch {
        // Its job has just ended, or is for a newer release. "quorate status" shows one that nobody continues.
        return [];
      }
    });
}

/** Returns the job if nobody runs it. Removes the request if the job is over. It wakes no node. */
export async function orphanOf(dir: string, shard: Shard, { id }: JobRequest): Promise<Job | undefined> {
  const { jobs, isLeader, isSilent } = await lookAtJobs(shard);
  const job = jobs.find((each) => each.id === id);
  const writtenAtMs = statSync(fileOf(dir, id), { throwIfNoEntry: false })?.mtimeMs ?? 0;
  if (job === undefined ? isLeader && Date.now() - writtenAtMs > beginMs : job.state !== "running") {
    removeRequest(dir, id);
  }
  return isSilent && job?.state === "running" ? job : undefined;
}
