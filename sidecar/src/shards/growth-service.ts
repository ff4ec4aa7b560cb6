/**
 * The sidecar's part of automatic growth. On home's leader it stores the settings and the memory in the record, keeps the
 * growth controller running, and passes that controller's last report on to `status` and to the metrics.
 */
import { fileURLToPath } from "node:url";
import { isDeepStrictEqual } from "node:util";
import { ChildRunner, type Logger } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import {
  emptyGrowthMemory,
  type GrowthReport,
  growthSettingsSchema,
  type RecordedGrowth,
} from "@quorate/config/growth.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import type { Registry } from "prom-client";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import type { Part } from "../part.ts";
import { registerGrowthMetrics } from "./growth-metrics.ts";

type GrowthServiceOptions = {
  readonly config: SidecarConfig;
  readonly recordStore: RecordStore;
  readonly status: () => NodeStatus;
  readonly registry: Registry;
  readonly logger: Logger;
};

const restartMs = 5_000;
const maxSilenceMs = 15 * 60_000;

const firstReport: GrowthReport = { state: "idle", text: "the shards have yet to be measured." };
const silence: GrowthReport = {
  state: "attention",
  text: 'the growth controller has not reported for 15 minutes. See "quorate logs", and set the mode again with "quorate reshard auto".',
};

export class GrowthService implements Part {
  readonly #options: GrowthServiceOptions;
  readonly #controller: ChildRunner;
  readonly #ticker = new Ticker(restartMs, () => this.#keepController());
  /** Present while this node leads and growth isn't off. */
  #heard: { readonly report: GrowthReport; readonly atMs: number } | undefined;
  #isResting = false;

  constructor(options: GrowthServiceOptions) {
    this.#options = options;
    // The process ends when its channel does, so it also ends if the sidecar is killed.
    const spec = { name: "the growth controller", args: [], heard: () => undefined };
    this.#controller = new ChildRunner(spec, { log: options.logger, isOnDemand: true });
    registerGrowthMetrics(options.registry, () => this.report);
  }

  get report(): GrowthReport | undefined {
    const heard = this.#heard;
    return heard && (performance.now() - heard.atMs > maxSilenceMs ? silence : heard.report);
  }

  readonly handlers: Pick<OperationHandlers, "putGrowth" | "reportGrowth"> = {
    putGrowth: async ({ settings, runBy }) => {
      await this.#change((before) => {
        const memory = before?.memory ?? emptyGrowthMemory;
        const kept = settings.mode === "off" ? { ...emptyGrowthMemory, counted: memory.counted } : memory;
        return { ...before, settings, runBy, memory: kept };
      });
      this.#hear(firstReport);
      return {};
    },
    reportGrowth: async ({ settings, memory, report }) => {
      const unchanged = (growth: RecordedGrowth | undefined): RecordedGrowth => {
        if (
          growth === undefined ||
          !isDeepStrictEqual(growthSettingsSchema.parse(growth.settings), settings)
        ) {
          throw refuse("the settings of automatic growth have just changed");
        }
        return growth;
      };
      if (!isDeepStrictEqual(unchanged((await this.#options.recordStore.refresh()).growth).memory, memory)) {
        await this.#change((before) => ({ ...unchanged(before), memory }));
      }
      this.#hear(report);
      return {};
    },
  };

  noticed(): void {
    const { recordStore, status } = this.#options;
    const mode = recordStore.record.growth?.settings.mode ?? "off";
    const isActive = mode !== "off" && !this.#isResting && status().state === "leader";
    if (isActive && this.#heard === undefined) {
      this.#heard = { report: firstReport, atMs: performance.now() };
      this.#ticker.start();
    } else if (!isActive && this.#heard !== undefined) {
      this.#heard = undefined;
      void this.#ticker.stop();
      this.#controller.kill();
    }
  }

  recordChanged(): void {
    this.noticed();
  }

  suspend(isSuspended: boolean): void {
    this.#isResting = isSuspended;
    this.noticed();
  }

  end(): void {
    this.suspend(true);
  }

  #hear(report: GrowthReport): void {
    this.#heard &&= { report, atMs: performance.now() };
  }

  async #change(edit: (before: RecordedGrowth | undefined) => RecordedGrowth): Promise<void> {
    await this.#options.recordStore.change((stored) => ({
      ...stored,
      record: { ...stored.record, growth: edit(stored.record.growth) },
    }));
  }

  #keepController(): void {
    const { config, recordStore } = this.#options;
    // Only a machine has an operator's certificate.
    const isOurs = recordStore.record.growth?.runBy === "leader" && config.machine !== undefined;
    if (isOurs && config.isTwin !== true && this.#controller.pid === undefined) {
      const main = fileURLToPath(import.meta.resolve("@quorate/control/growth/growth-main.ts"));
      this.#controller.start([main, config.dir, "leader"]);
    }
  }
}
