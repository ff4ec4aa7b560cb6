/** Processes and ports of this machine. */

import { createServer } from "node:net";
import { codeOf, isAlive, livePids, poll, sendSignal, watchCheckpoint } from "@quorate/common";
import { cliErrors } from "../../error-codes.ts";

export { commandLine, livePid } from "@quorate/common";

export type Running = { readonly name: string; readonly pid: number };

export const running = (name: string, pidFile: string, mark?: string): Running[] =>
  livePids(pidFile, mark).map((pid) => ({ name, pid }));

/** Each signal follows when the one before it hasn't ended the process in time. A checkpoint gets the time it takes. */
export async function stopProcess(
  { name, pid }: Running,
  [signal, ...harder]: readonly [NodeJS.Signals, ...NodeJS.Signals[]],
  timeoutMs: number,
): Promise<void> {
  try {
    sendSignal(pid, signal);
  } catch (error) {
    throw codeOf(error) === "EPERM"
      ? cliErrors.error(
          "refused",
          `${name} (process ${pid}) runs as another user: run the command as that user`,
        )
      : error;
  }
  const advances = watchCheckpoint(pid);
  for (;;) {
    try {
      await poll(() => !isAlive(pid), { what: `${name} to stop`, timeoutMs });
      return;
    } catch (error) {
      const [next, ...rest] = harder;
      if (!advances()) {
        return next === undefined
          ? Promise.reject(error)
          : stopProcess({ name, pid }, [next, ...rest], timeoutMs);
      }
    }
  }
}

export function isPortFree(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen({ host, port, exclusive: true }, () => server.close(() => resolve(true)));
  });
}
