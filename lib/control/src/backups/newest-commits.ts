/** A copy of the present needs the original's leader: the wait for one, and what the command says if that fails. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { timelineOf } from "@quorate/backup/wal-archive.ts";
import { codeOf, messageOf, poll, sleep } from "@quorate/common";
import type { Shard } from "../deployment/deployment.ts";
import { needsWake, takeAwakePicture, takePicture } from "../deployment/observe.ts";
import { note, warn } from "../report.ts";

export type Leading = { readonly id: string; readonly term: number };

const electionWaitMs = 20_000;
const maxLeaders = 4;
const repairWaitMs = 30_000;
/** A sidecar may call itself the leader for a moment after its Postgres has ended our session. */
const settleMs = 1_000;

/** The archive of a suspended cluster ends before its sleep. Only a leader can show that nothing has happened since. */
export async function pictureAfterWake(original: Shard): ReturnType<typeof takePicture> {
  const picture = await takePicture(original);
  return needsWake(picture) ? takeAwakePicture(original).catch(() => picture) : picture;
}

/** It waits for an election, unless no node answers. */
export async function leadingIn(shard: Shard): Promise<Leading | undefined> {
  let picture = await pictureAfterWake(shard);
  const isSettled = (): boolean =>
    picture.leader !== null || picture.nodes.every(({ problem }) => problem !== null);
  if (!isSettled()) {
    note(`waiting for a leader of ${shard.file.cluster}`);
    const look = async (): Promise<boolean> => {
      picture = await takePicture(shard);
      return isSettled();
    };
    await poll(look, { what: "a leader", timeoutMs: electionWaitMs, intervalMs: 300 }).catch(
      (error: unknown) => (codeOf(error) === "timed_out" ? undefined : Promise.reject(error)),
    );
  }
  const leader = picture.nodes.find(({ id }) => id === picture.leader);
  return leader && { id: leader.id, term: leader.term ?? 0 };
}

/** Repeats `work` if it fails and others lead by then. */
export async function acrossLeaderChanges<Leaders, T>(
  find: () => Promise<Leaders | undefined>,
  work: (leaders: Leaders | undefined) => Promise<T>,
  pauseMs = settleMs,
): Promise<T> {
  let leaders = await find();
  for (let tries = 1; ; tries++) {
    try {
      return await work(leaders);
    } catch (error) {
      if (leaders === undefined || tries === maxLeaders) {
        throw error;
      }
      await sleep(pauseMs);
      const next = await find();
      if (next === undefined || JSON.stringify(next) === JSON.stringify(leaders)) {
        throw error;
      }
      note("the leader has changed: asking the new one");
      leaders = next;
    }
  }
}

/** A new leader archives what the one before has left out, but only some seconds after its own segment `closed`. */
export async function afterArchiveRepair<T>(closed: string | undefined, work: () => Promise<T>): Promise<T> {
  const deadlineMs = performance.now() + repairWaitMs;
  for (let tries = 1; ; tries++) {
    try {
      return await work();
    } catch (error) {
      const [missing] = (codeOf(error) === "archive_gap" && /[0-9A-F]{24}/.exec(messageOf(error))) || [];
      const isLeftOut = missing && closed && timelineOf(missing) < timelineOf(closed);
      if (!isLeftOut || performance.now() > deadlineMs) {
        throw error;
      }
      if (tries === 1) {
        note(`waiting for the leader to archive ${missing}, which an earlier leader did not archive`);
      }
      await sleep(settleMs);
    }
  }
}

const doubts = new AsyncLocalStorage<string[]>();

/** `why`: a sentence without its end. `isWanted`: the copy is to have them, and doesn't end at an earlier target. */
export function mayLackCommits(why: string, isWanted = true): void {
  warn(`${why}, so the newest commits may be missing.`);
  if (isWanted) {
    doubts.getStore()?.push(why);
  }
}

/**
 * --from-backup never asks the original, which may be lost. An earlier target is reached, or refused. If the copy
 * `isReady`, the warning of endingWithDoubts() follows at once, so that one is enough.
 */
export function onlyFromArchive({ kind }: Pick<ReplayTarget, "kind">, { isReady = false } = {}): void {
  if (kind !== "latest") {
    return;
  }
  const why =
    '--from-backup reads only the archive (if the original still runs, "quorate restore latest" there archives the rest)';
  const reasons = isReady ? doubts.getStore() : undefined;
  if (reasons === undefined) {
    mayLackCommits(why);
  } else {
    reasons.push(why);
  }
}

/** The first warning has scrolled away when a copy is ready. So it is also the last line, and in the result. */
export async function endingWithDoubts<T>(copy: () => Promise<T>): Promise<T> {
  const reasons: string[] = [];
  const result = await doubts.run(reasons, copy);
  const [why] = reasons;
  if (why === undefined) {
    return result;
  }
  warn(`THE COPY MAY LACK THE NEWEST COMMITS. ${why}. Keep the original's data until you have checked.`);
  return { ...result, mayLackCommits: why };
}
