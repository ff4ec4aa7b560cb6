/** Exports the corrupt pages to Prometheus. */
import type { Pages } from "@quorate/consensus";
import { Gauge, type Registry } from "prom-client";

export function registerPageMetrics(registry: Registry, pages: () => Pages | undefined): void {
  new Gauge({
    name: "quorate_bad_pages",
    help: "Files of a table that have a bad page. 0, without names, if there is none",
    labelNames: ["database", "table"],
    registers: [registry],
    collect() {
      this.reset();
      const bad = pages()?.bad ?? [];
      if (bad.length === 0) {
        this.set({ database: "", table: "" }, 0);
      }
      for (const { database, table, file } of bad) {
        this.inc({ database: database ?? "", table: table ?? file });
      }
    },
  });
}
