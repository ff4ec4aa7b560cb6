/** Exports the free space of this node's disk to Prometheus. */
import { type DiskReport, refusesWrites } from "@quorate/proto";
import { Gauge, type Registry } from "prom-client";

export function registerDiskMetrics(registry: Registry, report: () => DiskReport | undefined): void {
  const gauge = (name: string, help: string, value: (disk: DiskReport) => number): Gauge =>
    new Gauge({
      name,
      help,
      registers: [registry],
      collect() {
        const disk = report();
        // A suspended node measures nothing, and 0 would mean a full disk.
        if (disk === undefined) {
          this.remove();
        } else {
          this.set(value(disk));
        }
      },
    });
  gauge("quorate_disk_size_bytes", "Size of the node's disk", (disk) => disk.totalBytes);
  gauge("quorate_disk_free_bytes", "Free space on the node's disk", (disk) => disk.freeBytes);
  gauge(
    "quorate_disk_min_free_bytes",
    "Free space below which writes are refused",
    (disk) => disk.minFreeBytes,
  );
  gauge("quorate_disk_free_inodes", "Free inodes on the node's disk", (disk) => disk.freeInodes);
  gauge("quorate_disk_low", "1 if the disk has little space or few inodes left", (disk) =>
    Number(disk.level !== "ok"),
  );
  gauge(
    "quorate_disk_refuses_writes",
    "1 if this node refuses writes for lack of room, or would as the leader",
    (disk) => Number(refusesWrites(disk)),
  );
}
