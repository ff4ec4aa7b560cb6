/** A copy stops before it fills the disk of any node of its targets. The workflow says so, and continues when there is room. */
import { commonErrors, judgeRoom, sleep } from "@quorate/common";
import { type Server, scoped } from "../server.ts";

/** `bytes`: of the source's files. `isDerived`: the target computes its rows, and may be far smaller. */
export type Uncopied = { readonly target: Server; readonly bytes: number; readonly isDerived: boolean };

const lookMs = 500;
/** A look asks every node of the targets, so it is rarer while all have much room. */
const maxLookMs = 5_000;
/** What a copy may write within `lookMs`, with its WAL. */
const maxBurstBytes = 512 * 2 ** 20;

/** The source's files may have much dead space, so only half of them is certain. Pure. */
export function neededBytes(uncopied: readonly Uncopied[]): number {
  const sum = (all: readonly Uncopied[]): number => all.reduce((sum, { bytes }) => sum + bytes, 0);
  const plain = sum(uncopied.filter(({ isDerived }) => !isDerived));
  return Math.max(Math.min(2 * plain, maxBurstBytes), plain / 2);
}

/** Throws `no_room`. Returns how long the next look can wait. */
export async function checkRoom(uncopied: readonly Uncopied[]): Promise<number> {
  let nextMs = maxLookMs;
  const checks = [...Map.groupBy(uncopied, ({ target }) => target.name).values()].map(async (own) => {
    const disks = (await own[0]?.target.disks?.()) ?? [];
    nextMs = disks.length === 0 ? lookMs : nextMs;
    for (const { node, ...disk } of disks) {
      const todo = "Free some space, or enlarge the disk: the workflow then continues. Or cancel it";
      const copy = {
        what: "the workflow's copy",
        directory: `the directory of ${node}`,
        growsVolume: true,
        todo,
      };
      const lack = judgeRoom({ ...copy, bytes: neededBytes(own) }, disk);
      if (lack !== null) {
        throw commonErrors.error("no_room", lack);
      }
      const later = { ...disk, freeBytes: disk.freeBytes - (maxBurstBytes * maxLookMs) / lookMs };
      if (judgeRoom({ ...copy, bytes: neededBytes(own) }, later) !== null) {
        nextMs = lookMs;
      }
    }
  });
  await Promise.all(checks);
  return nextMs;
}

/** Rejects when room runs out. The caller's turn then ends, and with it the sessions of `work`. */
export async function whileRoom<T>(
  uncopied: () => readonly Uncopied[],
  signal: AbortSignal,
  work: () => Promise<T>,
): Promise<T> {
  const watch = async (signal: AbortSignal): Promise<never> => {
    for (let nextMs = lookMs; ;) {
      await sleep(nextMs, signal);
      nextMs = await checkRoom(uncopied());
    }
  };
  return scoped(signal, (signal) => Promise.race([work(), watch(signal)]));
}
