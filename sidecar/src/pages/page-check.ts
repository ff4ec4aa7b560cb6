/** Reads all pages of a node. It leaves half of the time to others, and nodes that share a process take turns. */
import { sleep } from "@quorate/common";
import { firstBadBlock, relationFiles } from "./page-file.ts";

const workMs = 50;

let lastCheck: Promise<unknown> = Promise.resolve();

/** Ends early if the callback returns false. It throws if it is aborted, or if a file can't be read. */
export function checkAllPages(
  data: string,
  onBadPage: (file: string, block: number) => Promise<boolean>,
  signal: AbortSignal,
): Promise<void> {
  const check = lastCheck.then(async () => {
    let workedFromMs = performance.now();
    const pause = async (): Promise<void> => {
      signal.throwIfAborted();
      if (performance.now() - workedFromMs >= workMs) {
        await sleep(workMs, signal);
        workedFromMs = performance.now();
      }
    };
    for await (const file of relationFiles(data)) {
      const block = await firstBadBlock(data, file, undefined, pause);
      if (block !== null && !(await onBadPage(file, block))) {
        return;
      }
    }
    signal.throwIfAborted();
  });
  lastCheck = check.catch(() => undefined);
  return check;
}
