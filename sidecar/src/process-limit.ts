/**
 * In a container, the kernel answers one greedy query by killing everything: Postgres, the sidecar and its gateway. So
 * each process of Postgres gets a limit for its private memory (RLIMIT_DATA). Beyond it malloc fails, which ends only
 * that statement, with the error 53200. Several queries together can still reach the container's limit.
 */
import { readFileSync } from "node:fs";
import { groupKillBytes } from "@quorate/common";

/** This much is left for the sidecar and the programs that it runs. */
const reserveBytes = 256 * 1024 ** 2;
/** What Postgres's own processes and pgBackRest may need. */
const leastBytes = 256 * 1024 ** 2;
/**
 * This part of the container's memory is left for the default of shared_buffers, which doesn't count for a process,
 * and for other sessions.
 */
const sharedPart = 0.35;

/** Returns the words that come before Postgres on its command line. prlimit replaces itself by Postgres. */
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

const oomFile = "/proc/self/oom_score_adj";

/**
 * The systemd service protects its processes from the OOM killer. The postmaster's children give that up, so that the
 * kernel ends a greedy query rather than the sidecar, or the gateway with all its clients.
 */
export function oomEnvironment(): Record<string, string> {
  try {
    const isProtected = Number(readFileSync(oomFile, "utf8")) < 0;
    return isProtected ? { PG_OOM_ADJUST_FILE: oomFile, PG_OOM_ADJUST_VALUE: "0" } : {};
  } catch {
    return {};
  }
}
