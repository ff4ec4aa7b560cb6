/** When all connections together keep too much in the gateway's memory, the heaviest ones end, so that the others go on. */
import { getHeapStatistics } from "node:v8";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { MemoryEstimate } from "../backend/memory-estimate.ts";
import type { Clients } from "../cluster/clients.ts";
import type { Pools } from "../cluster/pools.ts";
import type { Shared } from "../cluster/shared.ts";
import { endForMemory } from "../session/memory-limit.ts";
import type { WholeSession } from "../transport/transport.ts";

type Load = { readonly bytes: number; end(): void };

/** The parts of a worker that keep memory for clients. */
type Keeper = { readonly clients: Clients; readonly allPools: readonly Pools[]; readonly shared: Shared };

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

/** Returns how many connections it has ended with this error. */
export function keepWithin(
  { clients, allPools, shared }: Keeper,
  maxBytes: number,
  error: WireError,
): number {
  const estimate = new MemoryEstimate();
  const loads: Load[] = [];
  const sharded = new Set<WholeSession>();
  for (const session of clients.values()) {
    if (session.link.whole === undefined) {
      session.estimateMemory(estimate);
      loads.push({ bytes: estimate.take(), end: () => endForMemory(session, error) });
    } else {
      sharded.add(session.link.whole);
    }
  }
  for (const whole of sharded) {
    loads.push({ bytes: whole.keptBytes ?? 0, end: () => whole.endForMemory?.(error) });
  }
  const servers: Connection[] = allPools.flatMap((pools) =>
    [...pools.values()].flatMap((pool) => [...pool.servers]),
  );
  for (const server of servers) {
    server.estimateMemory(estimate);
    loads.push({ bytes: estimate.take(), end: () => clients.cancelAndClose(server, error.message) });
  }
  const ending = heaviest(loads, maxBytes);
  for (const { end } of ending) {
    end();
  }
  if (ending.length > 0) {
    shared.log("warn", "connections were ended", { count: ending.length, reason: error.message });
  }
  return ending.length;
}

/** An estimate visits every statement, so it may take only one part in so many of the time. */
const restFactor = 20;

/** Node ends the process when a thread's heap is full. So the connections of a worker may keep half of that size. */
export class MemoryGuard {
  #nextLookMs = 0;

  sweep(keeper: Keeper): void {
    const beganMs = performance.now();
    const heap = getHeapStatistics();
    const maxBytes = heap.heap_size_limit / 2;
    if (heap.used_heap_size + heap.external_memory <= maxBytes || beganMs < this.#nextLookMs) {
      return;
    }
    const message = `the sessions need more than ${Math.round(maxBytes / 2 ** 20)} MB of the gateway's memory, and this is one of the largest`;
    const hint =
      "Close prepared statements and portals when they are no longer needed, and read all answers.";
    keepWithin(keeper, maxBytes, wireError("FATAL", "53200", message, { hint }));
    this.#nextLookMs = beganMs + restFactor * (performance.now() - beganMs);
  }
}
