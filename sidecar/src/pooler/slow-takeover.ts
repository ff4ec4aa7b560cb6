/**
 * PEER(0.4): Its gateway has only `drainMs` to pass all clients to the next process, and disconnects those that are left.
 * It reads that setting again at SIGHUP, so a gateway with many clients can be given the time that they need.
 */
import { readdirSync, readFileSync } from "node:fs";
import { livePid } from "@quorate/common";
import type { PoolerFiles } from "./pooler-files.ts";

/** Several times what a client with TLS takes on a busy machine. */
const msPerClient = 10;

export type SlowTakeover = { readonly pid: number; readonly drainMs: number };

/** Of the gateway that the last sidecar has left running. Undefined: it doesn't need more than `drainMs`. */
export function slowTakeoverOf(files: PoolerFiles, drainMs: number): SlowTakeover | undefined {
  const pid = livePid(files.at("pid"), files.at("config"));
  // Later releases write their number into that file.
  if (pid === undefined || readFileSync(files.at("stays"), "utf8") !== "") {
    return undefined;
  }
  try {
    const neededMs = msPerClient * readdirSync(`/proc/${pid}/fd`).length;
    return neededMs > drainMs ? { pid, drainMs: neededMs } : undefined;
  } catch {
    return undefined; // it has just ended
  }
}
