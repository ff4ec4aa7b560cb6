/**
 * In a container, the kernel answers one greedy query by killing everything: Postgres, the sidecar and its gateway. So
 * each process of Postgres gets a limit for its private memory (RLIMIT_DATA). Beyond it malloc fails, which ends only
 * that statement, with the error 53200. Several queries together can still reach the container's limit.
 */
import { groupKillBytes } from "@quorate/common";

/** For the sidecar and the programs that it runs. */
const reserveBytes = 256 * 1024 ** 2;
/** What Postgres's own processes and pgBackRest may need. */
const leastBytes = 256 * 1024 ** 2;
/** Of the container's memory: the default of shared_buffers, which doesn't count for a process, and other sessions. */
const sharedPart = 0.35;

/** What comes before Postgres on its command line. prlimit becomes that program. Pure. */
export function limitWords(killBytes: number | undefined): string[] {
  if (killBytes === undefined) {
    return [];
  }
  const bytes = Math.max(leastBytes, Math.floor(killBytes * (1 - sharedPart)) - reserveBytes);
  return ["prlimit", `--data=${bytes}`, "--"];
}

export function limitedCommand(program: string, args: readonly string[]): [string, string[]] {
  const [first = program, ...rest] = [...limitWords(groupKillBytes()), program, ...args];
  return [first, rest];
}
