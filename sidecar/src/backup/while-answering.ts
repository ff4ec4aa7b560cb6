/** A node can be copied from another one, so it doesn't wait for a repository that stops answering halfway. */
import { messageOf, sleep } from "@quorate/common";

const maxFailedLooks = 3;

type Impossible = { readonly kind: "impossible"; readonly reason: string };

/** Aborts `work` when `look` has failed several times in a row. */
export async function whileAnswering<T>(
  look: () => Promise<unknown>,
  signal: AbortSignal,
  work: (signal: AbortSignal) => Promise<T>,
  intervalMs = 30_000,
): Promise<T | Impossible> {
  const [away, ended] = [new AbortController(), new AbortController()];
  const watch = async (): Promise<void> => {
    for (let failed = 0; !away.signal.aborted;) {
      await sleep(intervalMs, ended.signal);
      try {
        await look();
        failed = 0;
      } catch (error) {
        if (++failed === maxFailedLooks) {
          away.abort(error);
        }
      }
    }
  };
  watch().catch(() => undefined);
  try {
    return await work(AbortSignal.any([signal, away.signal]));
  } catch (error) {
    if (signal.aborted || !away.signal.aborted) {
      throw error;
    }
    return { kind: "impossible", reason: messageOf(away.signal.reason) };
  } finally {
    ended.abort();
  }
}
