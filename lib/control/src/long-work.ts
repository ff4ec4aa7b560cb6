/** For a command that works for long on copies, which it has to remove in the end. */
import { say } from "./report.ts";

const progressMs = 10_000;
const signals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/** Until it is disposed of, a signal doesn't end the process, so that the copies are removed first. */
export function catchSignals(reason: Error): Disposable & { readonly signal: AbortSignal } {
  const controller = new AbortController();
  const abort = (): void => controller.abort(reason);
  for (const name of signals) {
    process.on(name, abort);
  }
  return {
    signal: controller.signal,
    [Symbol.dispose]() {
      for (const name of signals) {
        process.off(name, abort);
      }
    },
  };
}

/** Says every few seconds how far `work` is. */
export async function showing<T>(progress: () => string, work: Promise<T>): Promise<T> {
  const timer = setInterval(() => say(`  ${progress() || "still working"}`), progressMs);
  return work.finally(() => clearInterval(timer));
}
