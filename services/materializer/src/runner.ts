/** Runs a workflow to its end, turn after turn. Whatever fails, the next turn begins with what is durable. */
import { type EventEmitter, once } from "node:events";
import { codeOf, type Logger, messageOf, QuorateError, sleep } from "@quorate/common";
import {
  endsWorkflow,
  firstStep,
  hasWork,
  type Next,
  nextStep,
  type Order,
  type Serving,
  type Step,
  type WorkflowRecord,
} from "@quorate/sharding/workflow.ts";
import type { Mover } from "./mover.ts";
import { type Pacing, paced } from "./pace.ts";
import { type Look, progressOf } from "./progress.ts";
import { type RecordChanges, type StandingOrder, TurnRecord } from "./records.ts";
import type { Session } from "./server.ts";
import { Steps } from "./steps.ts";
import { type CopyLimits, defaultCopyLimits } from "./stream/copier.ts";
import { Throttle } from "./stream/throttle.ts";

export type RunnerOptions = {
  readonly id: string;
  /** The same one in each turn. If it throws, the record gets that as its problem. */
  readonly mover: () => Mover;
  /** On the database "postgres". The runner ends if it fails. */
  readonly session: Session;
  /** Emits "notification" when there may be a new order. */
  readonly news: EventEmitter;
  readonly signal: AbortSignal;
  readonly logger: Logger;
  readonly limits?: CopyLimits;
  /** Hears of each step before it begins. */
  readonly beforeStep?: (step: Step) => Promise<void> | void;
};

/** How the previous turn has failed. */
type Failure = { readonly order: number | undefined; readonly text: string };

const lookMs = 1_000;
const explainMs = 200;
const rateOverLooks = 10;
const maxPauseBetweenTurnsMs = 10_000;
/** A copy that flows may yet come to the row at which the last process died. */
const crashShownMs = 60_000;

/** Thrown to end a turn that hasn't failed. */
const newOrder = new Error("there is a new order");

class OneTurn {
  readonly #options: RunnerOptions;
  readonly #stored: TurnRecord;
  readonly #failure: Failure | undefined;
  readonly #over = new AbortController();
  readonly #signal: AbortSignal;
  readonly #throttle = new Throttle();
  #record: WorkflowRecord;
  #order: StandingOrder | undefined;
  #answered = 0;
  #doing: { readonly doing: string; readonly isWaiting?: true } | undefined;
  #hasWork: (() => void) | undefined;
  /** It has got somewhere, so the last problem is over. */
  isWell = false;

  constructor(options: RunnerOptions, stored: TurnRecord, failure: Failure | undefined) {
    this.#options = options;
    this.#stored = stored;
    this.#record = stored.atFirst;
    this.#failure = failure;
    this.#signal = AbortSignal.any([options.signal, this.#over.signal]);
  }

  get orderNumber(): number | undefined {
    return this.#order?.number;
  }

  /** Says whether the workflow has ended. */
  async run(): Promise<boolean> {
    const signal = this.#signal;
    const heard = (): void => void this.#readOrder().catch((error: unknown) => this.#over.abort(error));
    this.#options.news.on("notification", heard);
    const steps = this.#steps();
    try {
      return await Promise.race([steps, once(signal, "abort").then(() => Promise.reject(signal.reason))]);
    } catch (error) {
      // A mover may know what it was waiting for.
      const own =
        codeOf(error) === "pause_too_long" &&
        (await Promise.race([steps, sleep(explainMs)]).catch((own) => own));
      throw own instanceof QuorateError ? own : signal.aborted ? signal.reason : error;
    } finally {
      this.#options.news.off("notification", heard);
      this.#over.abort(new Error("the turn is over"));
    }
  }

  async #steps(): Promise<boolean> {
    const { id, logger, limits = defaultCopyLimits, beforeStep } = this.#options;
    this.#order = await this.#wanted();
    const doing = (text: string, kind?: "waiting"): void => {
      this.#doing = { doing: text, ...(kind === "waiting" && { isWaiting: true }) };
    };
    const fail = (error: unknown): void => this.#over.abort(error);
    // A copy that has lost its slot was too slow for the source's writes, so the next one gets full speed.
    const pacing: Pacing = (server) =>
      this.#throttle.sparesSources && !steps.hasOverrun ? paced(server) : server;
    const turn = { number: this.#stored.turn, signal: this.#signal, doing, pacing };
    const untilWork = (serving: Serving): Promise<void> => this.#untilWork(serving);
    const { comparedStamp, sidesDiffer, lost, copiedAgain } = this.#stored;
    const steps: Steps = new Steps({
      id,
      mover: this.#options.mover(),
      turn,
      limits,
      throttle: this.#throttle,
      comparedStamp,
      sidesDiffer,
      lost,
      copiedAgain,
      fail,
      untilWork,
      logger,
    });
    this.#tellProgress(steps).catch(fail);
    let order = this.#order;
    let next = firstStep(this.#record, this.#asOrder(order));
    await this.#write(next, order, {});
    while (next.step.kind !== "end") {
      const { step } = next;
      logger[this.#failure === undefined || this.isWell ? "info" : "debug"](
        { turn: turn.number },
        `step: ${step.kind}`,
      );
      await beforeStep?.(step);
      this.#signal.throwIfAborted();
      this.#doing = undefined;
      order = this.#order;
      const { outcome, found = {} } = await steps.perform(step, order?.options ?? {}, this.#record.compared);
      this.#signal.throwIfAborted();
      if (outcome.kind === "settled" && outcome.serving.isFinal === true) {
        await this.#stored.goOneWay();
      }
      // An order that came during a comparison isn't answered by it.
      order = step.kind === "follow" ? this.#order : order;
      next = nextStep(this.#record, step, outcome, this.#asOrder(order));
      await this.#write(next, order, found);
      if (next.step.kind === "settle") {
        return false;
      }
    }
    return true;
  }

  #isForced({ kind, options }: StandingOrder): boolean {
    return kind === "switch" && options.force === true && this.#options.mover().force !== undefined;
  }

  #asOrder(order: StandingOrder | undefined): Order | undefined {
    return (
      order && {
        kind: order.kind,
        isLate: order.isLate,
        uncompared: order.options.uncompared === true,
        isForced: this.#isForced(order),
        needsEqualSides:
          order.kind === "complete" &&
          order.options.force !== true &&
          this.#options.mover().deletesOldSide === true,
        sidesDiffered: this.#stored.sidesDiffer,
        failure: this.#failure?.order === order.number ? this.#failure.text : undefined,
      }
    );
  }

  /** Steps in the pause of a switch write nothing. */
  async #write(
    { record, answer, step }: Next,
    order: StandingOrder | undefined,
    found: RecordChanges,
  ): Promise<void> {
    const { state, compared } = this.#record;
    const isChanged = record.state !== state || record.compared !== compared;
    const answered = answer && order && { ...answer, number: order.number };
    const outdated = {
      ...(step.kind === "end" && { problem: null }),
      ...(record.state !== state && { progress: {} }),
    };
    if (isChanged || answered !== undefined || Object.keys(found).length > 0) {
      await this.#stored.write({ ...record, ...found, ...outdated }, answered);
    }
    if (record.state !== state) {
      this.#options.logger.info({ turn: this.#stored.turn }, `the workflow is ${record.state}`);
    }
    if (answered !== undefined) {
      this.#options.logger.info({ order: order?.kind, done: answered.done }, answered.text);
      this.#answered = answered.number;
      this.#order = this.#order?.number === answered.number ? undefined : this.#order;
    }
    this.#record = record;
  }

  async #wanted(): Promise<StandingOrder | undefined> {
    const { order, maxBytesPerSecond, sparesSources } = await this.#stored.wanted();
    this.#throttle.limit(maxBytesPerSecond);
    this.#throttle.sparesSources = sparesSources;
    return order;
  }

  async #readOrder(): Promise<void> {
    const order = await this.#wanted();
    if (order === undefined || order.number <= this.#answered) {
      return;
    }
    if (order.number !== this.#order?.number && (endsWorkflow(order.kind) || this.#isForced(order))) {
      throw newOrder;
    }
    this.#order = order;
    this.#hasWork?.();
  }

  async #untilWork(serving: Serving): Promise<void> {
    await this.#stored.write({ behind_since: null });
    await this.#recover();
    if (!hasWork(this.#record, this.#asOrder(this.#order), serving)) {
      await new Promise<void>((resolve) => {
        this.#hasWork = resolve;
      });
    }
  }

  async #recover(): Promise<void> {
    if (!this.isWell) {
      this.isWell = true;
      await this.#stored.write({ problem: null });
    }
  }

  /** An idle workflow writes nothing. */
  async #tellProgress(steps: Steps): Promise<never> {
    let looks: Look[] = [];
    const wellFromMs = performance.now() + (this.#stored.followsCrash ? crashShownMs : 0);
    for (let told = ""; ;) {
      await sleep(lookMs, this.#signal);
      await this.#readOrder();
      const counted = await steps.streams?.progress();
      looks =
        counted === undefined
          ? []
          : [...looks.slice(-rateOverLooks), { ...counted, atMs: performance.now() }];
      const progress = { ...this.#doing, ...progressOf(looks) };
      this.#signal.throwIfAborted();
      const news = JSON.stringify([this.#record.state, progress]);
      if (news !== told) {
        told = news;
        await this.#stored.write({ progress });
      }
      if (progress.bytesPerSecond !== undefined && performance.now() > wellFromMs) {
        await this.#recover();
      }
    }
  }
}

async function pause(ms: number, { news, signal }: RunnerOptions): Promise<void> {
  const heard = new AbortController();
  const hear = (): void => heard.abort();
  news.once("notification", hear);
  await sleep(ms, AbortSignal.any([signal, heard.signal])).catch(() => undefined);
  news.off("notification", hear);
}

export async function runWorkflow(options: RunnerOptions): Promise<void> {
  const { id, session, signal, logger } = options;
  let failure: Failure | undefined;
  let failures = 0;
  while (!signal.aborted) {
    const stored = await TurnRecord.begin(session, id);
    if (stored === undefined) {
      return;
    }
    const turn = new OneTurn(options, stored, failure);
    try {
      if (await turn.run()) {
        return;
      }
      failure = turn.isWell ? undefined : failure;
    } catch (error) {
      if (signal.aborted || error === newOrder) {
        continue;
      }
      const text = messageOf(error);
      if (turn.isWell || text !== failure?.text) {
        logger.warn({ turn: stored.turn, code: codeOf(error), problem: text }, "the workflow tries again");
      }
      failure = { order: turn.orderNumber, text };
      failures = turn.isWell ? 0 : failures + 1;
      await stored.write({
        problem: text,
        // After a change of definitions the sides may differ, though the streams continue.
        ...(codeOf(error) === "tables_differ" && { compared: null }),
        ...(codeOf(error) === "stream_lost" && { lost: text }),
      });
      // The first try comes at once: the application may be waiting behind a fence.
      await pause(failures <= 1 ? 0 : Math.min(maxPauseBetweenTurnsMs, 50 * 2 ** failures), options);
    }
  }
}
