/** What only shards show. The age of the oldest transaction in doubt is in ../metrics.ts, because an alert uses it. */
import { Counter, Gauge, type Registry } from "prom-client";

/** Returns a function that counts a resolved transaction. */
export function registerShardMetrics(registry: Registry, inDoubt: () => number): (outcome: string) => void {
  const registers = [registry];
  new Gauge({
    name: "quorate_in_doubt_transactions",
    help: "Transactions that have been prepared for a second or longer",
    registers,
    collect() {
      this.set(inDoubt());
    },
  });
  const resolved = new Counter({
    name: "quorate_resolved_transactions_total",
    help: "Transactions that the sidecar has finished for their gateway",
    labelNames: ["outcome"],
    registers,
  });
  return (outcome) => resolved.inc({ outcome });
}
