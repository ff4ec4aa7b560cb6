/** A tenant that keeps too much in the gateway's memory loses its heaviest connections. */
import { wireError } from "@quorate/wire/errors.ts";
import { MemoryEstimate } from "../backend/memory-estimate.ts";
import { endForMemory } from "../session/memory-limit.ts";
import type { Worker } from "../workers/worker.ts";

type Load = { readonly bytes: number; end(): void };

/** The fewest that must go. Pure. */
export function heaviest<T extends Pick<Load, "bytes">>(loads: readonly T[], maxBytes: number): T[] {
  let sum = 0;
  return loads
    .toSorted((a, b) => a.bytes - b.bytes)
    .filter(({ bytes }) => {
      sum += bytes;
      return sum > maxBytes;
    });
}

/** Returns how many connections it has ended. */
export function keepWithin({ clients, pools, shared }: Worker, maxBytes: number): number {
  const reason = `this tenant's connections need more than ${maxBytes} bytes of the gateway's memory`;
  const hint =
    "Prepare fewer statements, send shorter ones, read all answers, or have fleet.memoryBytes raised.";
  const error = wireError("FATAL", "53200", reason, { hint });
  const estimate = new MemoryEstimate();
  const loads: Load[] = [];
  for (const session of clients.values()) {
    session.estimateMemory(estimate);
    loads.push({ bytes: estimate.take(), end: () => endForMemory(session, error) });
  }
  for (const pool of pools.values()) {
    for (const server of pool.servers) {
      server.estimateMemory(estimate);
      loads.push({ bytes: estimate.take(), end: () => clients.cancelAndClose(server, reason) });
    }
  }
  const ending = heaviest(loads, maxBytes);
  for (const { end } of ending) {
    end();
  }
  if (ending.length > 0) {
    shared.log("warn", "fleet.memoryBytes is exceeded: connections were ended", { count: ending.length });
  }
  return ending.length;
}
