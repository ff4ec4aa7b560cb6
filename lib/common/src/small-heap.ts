/**
 * Keeps a thread's heap near the size of what lives in it. V8 lets the space of young objects grow to 16 MB and more
 * while a program is loaded, and pages that were filled once stay the process's. Our programs allocate little per
 * message, so a small one is as good: a gateway's idle clients cost half, and a process begins with 15 MB less.
 */
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

/** Once, when all is loaded and nothing is served yet: it takes a tenth of a second. */
export function keepHeapSmall(): void {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as (options: { type: "major"; flavor: "last-resort" }) => void;
  setFlagsFromString("--no-expose-gc");
  // Only this kind of collection makes the space small again; with this factor it doesn't grow any more.
  collect({ type: "major", flavor: "last-resort" });
  setFlagsFromString("--semi-space-growth-factor=1");
  // So little is collected at a time that waking other threads for it costs more than it saves.
  setFlagsFromString("--no-parallel-scavenge");
}
