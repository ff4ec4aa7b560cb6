/** The rounds of the growth controller: it observes, decides, tells home's leader, and then acts. */
import { isDeepStrictEqual } from "node:util";
import { codeOf, type Logger, messageOf } from "@quorate/common";
import type { GrowthReport, RecordedGrowth } from "@quorate/config/growth.ts";
import { manageOften } from "@quorate/proto/kept-clients.ts";
import { type Deployment, findNode } from "../deployment/deployment.ts";
import {
  askLeader,
  grpcAddress,
  leaderNode,
  needsWake,
  takePicture,
  withoutWaking,
} from "../deployment/observe.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { findWhole, type Target } from "../deployment/target.ts";
import { act } from "./act.ts";
import { nextGrowth, withoutFacts } from "./decide/next.ts";
import { observe } from "./observe.ts";

const minIntervalMs = 2_000;
const maxIntervalMs = 60_000;
/** Waiting for a leader, for a workflow or for new settings costs little. */
export const quickIntervalMs = 5_000;

type Round = {
  readonly endedAtMs: number;
  readonly settings: RecordedGrowth["settings"];
  readonly report: GrowthReport;
  readonly mayRest: boolean;
  /** Why its action has failed. */
  readonly failure: string | undefined;
};

const withFailure = (report: GrowthReport, failure: string | undefined): GrowthReport =>
  failure === undefined ? report : { ...report, text: `${report.text} The last attempt failed: ${failure}` };

async function idleMsOf(home: Deployment): Promise<number> {
  const uses = await Promise.all((await listedShards(home)).map((shard) => askLeader(shard, "use", {})));
  return Math.min(...uses.map(({ idleMs }) => idleMs));
}

export class GrowthController {
  readonly #target: Target;
  readonly #runBy: string;
  readonly #log: Logger;
  #last: Round | undefined;
  #nextAtMs = 0;

  constructor(target: Target, runBy: string, log: Logger) {
    this.#target = target;
    this.#runBy = runBy;
    this.#log = log;
  }

  /** Runs a round if one is due, and returns how long to wait before the next call. It wakes no cluster. */
  poll(): Promise<number> {
    return withoutWaking(() => this.#poll());
  }

  async #poll(): Promise<number> {
    const home = await findWhole(this.#target);
    const { leader } = await takePicture(home);
    const record =
      leader === null ? undefined : await manageOften(grpcAddress(findNode(home, leader)), "record", {});
    const growth = record?.growth;
    if (growth?.runBy !== this.#runBy || growth.settings.mode === "off") {
      return quickIntervalMs;
    }
    const last = isDeepStrictEqual(this.#last?.settings, growth.settings) ? this.#last : undefined;
    const isDue = last === undefined || performance.now() >= this.#nextAtMs;
    if (isDue && !(await Promise.all((await listedShards(home)).map(takePicture))).some(needsWake)) {
      const maySuspend = (record?.sleep?.afterSeconds ?? 0) > 0 || record?.sleep?.ordered === true;
      // Measuring counts as use, so it would keep an unused cluster from being suspended.
      const sinceLastMs = performance.now() - (last?.endedAtMs ?? 0);
      if (maySuspend && last?.mayRest && (await idleMsOf(home)) >= sinceLastMs) {
        await askLeader(home, "reportGrowth", { ...growth, report: withFailure(last.report, last.failure) });
        this.#nextAtMs = performance.now() + maxIntervalMs;
      } else {
        const round = await this.#round(home, growth);
        await (maySuspend && idleMsOf(home)); // the leaders notice this round's sessions now, and not later
        this.#last = { ...round, endedAtMs: performance.now() };
      }
    }
    return Math.min(quickIntervalMs, Math.max(minIntervalMs, this.#nextAtMs - performance.now()));
  }

  /** Returns what the report may say. Other errors than these may quote rows, so only the log gets them. */
  #failed(error: unknown): string {
    this.#log.warn({ problem: messageOf(error) }, "a step of automatic growth has failed");
    const isPublic = ["refused", "no_leader", "node_unreachable"].includes(codeOf(error) ?? "");
    return isPublic ? messageOf(error) : 'see "quorate logs"';
  }

  async #round(home: Deployment, growth: RecordedGrowth): Promise<Omit<Round, "endedAtMs">> {
    const { settings } = growth;
    const { report, memory, action, mayRest } = await observe(home, settings).then(
      (facts) => nextGrowth(facts, settings, growth.memory),
      (error: unknown) => withoutFacts(this.#failed(error), growth.memory, Date.now()),
    );
    // The leader refuses this if the settings have changed, and then nothing is done.
    const tell = async (failure: string | undefined) =>
      manageOften(grpcAddress(await leaderNode(home)), "reportGrowth", {
        settings,
        memory,
        report: withFailure(report, failure),
      });
    await tell(action && this.#last?.failure);
    if (action !== undefined || report.state !== this.#last?.report.state) {
      this.#log[report.state === "attention" ? "error" : "info"]({ action: action?.kind }, report.text);
    }
    const failure =
      action &&
      (await act(home, this.#target, action, settings).then(
        () => undefined,
        (error: unknown) => this.#failed(error),
      ));
    const intervalMs = Math.min(maxIntervalMs, (1_000 * settings.forSeconds) / 10);
    this.#nextAtMs = performance.now() + (action !== undefined && failure === undefined ? 0 : intervalMs);
    if (failure !== undefined) {
      await tell(failure);
    }
    return { settings, report, failure, mayRest: mayRest && (action === undefined || failure !== undefined) };
  }
}
