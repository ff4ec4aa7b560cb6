/** Exports this node's replication slots to Prometheus. */
import type { SlotReport } from "@quorate/consensus";
import { Gauge, type Registry } from "prom-client";

export function registerSlotMetrics(
  registry: Registry,
  slots: () => readonly SlotReport[] | undefined,
): void {
  const gauge = (name: string, help: string, value: (slot: SlotReport) => number): Gauge =>
    new Gauge({
      name,
      help: `${help}. 0, without a name, if there is no slot`,
      labelNames: ["slot", "copy"],
      registers: [registry],
      collect() {
        this.reset();
        const all = slots() ?? [];
        if (all.length === 0) {
          this.set({ slot: "", copy: "false" }, 0);
        }
        for (const slot of all) {
          this.set({ slot: slot.name, copy: String(slot.copy) }, value(slot));
        }
      },
    });
  gauge("quorate_slot_wal_bytes", "WAL that a slot keeps", (slot) => slot.walBytes);
  gauge("quorate_slot_xid_age", "Transactions by which a slot holds back vacuum", (slot) => slot.xidAge);
  gauge("quorate_slot_idle_seconds", "Time since a slot's consumer left", (slot) => slot.idleSeconds);
  gauge("quorate_slot_invalid", "1 if a slot has lost changes", (slot) => Number(slot.invalid !== ""));
}
