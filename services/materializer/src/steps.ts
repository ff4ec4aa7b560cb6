/** Carries out the steps of one turn (lib/sharding/src/workflow.ts says which), with the workflow's mover and streams. */
import { assert, type Logger, sleep } from "@quorate/common";
import {
  type Outcome,
  otherSide,
  type Serving,
  type Side,
  type Step,
  type WorkflowRecord,
} from "@quorate/sharding/workflow.ts";
import { materializerErrors } from "./error-codes.ts";
import { defaultMaxPauseMs, type Fence, type Mover, type SwitchOptions, type Turn } from "./mover.ts";
import type { CopiedAgain, RecordChanges, StandingOrder } from "./records.ts";
import { scoped, withSession } from "./server.ts";
import type { CopyLimits } from "./stream/copier.ts";
import { dropSlots } from "./stream/slots.ts";
import { Streams } from "./stream/streams.ts";
import type { Throttle } from "./stream/throttle.ts";
import { checkLoss, noteOf, refusalOf } from "./uncompared.ts";

export type StepsOptions = {
  readonly id: string;
  readonly mover: Mover;
  readonly turn: Turn;
  readonly limits: CopyLimits;
  readonly throttle: Throttle;
  /** The stamp of the last comparison before this turn. */
  readonly comparedStamp: string | undefined;
  /** That comparison found differences. */
  readonly sidesDiffer?: boolean;
  /** Why a stream of an earlier turn has given up its slot. This turn only sees that it is gone. */
  readonly lost: string | undefined;
  readonly copiedAgain: CopiedAgain | undefined;
  /** Ends the turn. */
  readonly fail: (error: unknown) => void;
  /** Resolves when "follow" is over. */
  readonly untilWork: (serving: Serving) => Promise<void>;
  readonly logger: Logger;
};

/** What the step has found goes into the record with the next one. */
export type Performed = { readonly outcome: Outcome; readonly found?: RecordChanges };

const done: Performed = { outcome: { kind: "done" } };

const incomplete: Performed = { outcome: { kind: "incomplete" } };

/** Rows that grow must not close the way back unnoticed. */
const weighEveryMs = 30_000;
/** For a server that hangs, unless --max-pause allows more. The next turn then finds out which side serves. */
const maxDecideMs = 10_000;
/** A server that may be given up gets this long to drop its slots. */
const maxForcedMs = 20_000;
/** A switch changes the catalogs for each table, which takes about 2 ms. */
const maxDecideMsForTable = 50;
const maxCatchUps = 10;
/** The second copy has its indexes from the start, and the third may meet a quieter source. */
const maxOverruns = 3;

/** The state of a switch between the steps "ready" and "decide". */
type Switch = {
  readonly next: Streams;
  readonly options: StandingOrder["options"] & SwitchOptions;
  pause?: { readonly sinceMs: number; limit: NodeJS.Timeout; waitsFor: string; fence?: Fence };
};

function sideKept(side: Side, whyLost: string): Error {
  const end = side === "old" ? "complete the workflow with --force" : "cancel the workflow";
  return materializerErrors.error(
    "side_kept",
    `${whyLost}. But the ${side} side is not emptied for a new copy, because the last comparison found differences, so it may have the only copy of some rows. ` +
      `It gets no more changes, and can't serve again. Save the rows that you need ("If the sides differ after a switch" in docs/workflows.md). Then ${end}, which deletes that side`,
  );
}

export class Steps {
  readonly #options: StepsOptions;
  #streams: Streams | undefined;
  #switch: Switch | undefined;
  /** What --uncompared lets pass. A turn has one switch at most. */
  readonly #accepted = new Set<string>();
  #comparedStamp: string | undefined;
  #sidesDiffer: boolean;
  #copiedAgain: CopiedAgain | undefined;

  constructor(options: StepsOptions) {
    this.#options = options;
    this.#comparedStamp = options.comparedStamp;
    this.#sidesDiffer = options.sidesDiffer === true;
    this.#copiedAgain = options.copiedAgain;
    options.turn.signal.addEventListener("abort", () => clearTimeout(this.#switch?.pause?.limit));
  }

  get streams(): Streams | undefined {
    return this.#streams;
  }

  async perform(
    step: Step,
    options: StandingOrder["options"],
    compared: WorkflowRecord["compared"],
  ): Promise<Performed> {
    const { mover, turn } = this.#options;
    switch (step.kind) {
      case "prepare":
        await mover.prepare(turn);
        return done;
      case "settle": {
        const { notes, ...serving } = await mover.settle(turn);
        const found = { serving: serving.side, ...(notes && { notes, pause_ms: null }) };
        return { outcome: { kind: "settled", serving }, found };
      }
      case "force":
        assert(mover.force !== undefined, "only such a mover gets a forced order");
        return { outcome: await mover.force(turn) };
      case "open":
        await mover.open(step.serving.side, turn);
        return done;
      case "copy":
        return this.#copy(step.serving);
      case "index":
        if (await mover.extendCopy?.(step.serving.side, options, turn)) {
          this.#streams = undefined;
          return incomplete;
        }
        if (mover.followsWhileIndexing === true) {
          this.#opened().follow();
        }
        await this.#opened().whileRoom(() => mover.finishCopy(turn, () => this.#opened().drain()));
        return done;
      case "compare": {
        this.#comparedStamp = await mover.stamp?.(turn);
        const { differences, ...counts } = await this.#opened().compare();
        const comparison = {
          ...counts,
          differences: (await mover.finishComparison?.(step.serving, differences, turn)) ?? differences,
          stamp: this.#comparedStamp,
          obstacle:
            (await mover.obstacle?.(step.serving.side, turn)) ??
            (await this.#opened()
              .obstacle()
              .then((loss) => loss && refusalOf(loss))),
        };
        this.#sidesDiffer = comparison.differences.length > 0;
        const again = this.#copiedAgain && { ...this.#copiedAgain, overruns: undefined };
        this.#copiedAgain = again;
        return {
          outcome: { kind: "compared", equal: !this.#sidesDiffer },
          found: { comparison, ...(again && { copied_again: again }) },
        };
      }
      case "follow":
        return this.#follow(step.serving);
      case "ready": {
        if (await this.#exceedsPause(step.serving, options)) {
          return incomplete;
        }
        const accept = options.uncompared === true ? (note: string) => this.#accepted.add(note) : undefined;
        const sidesDiffer = this.#sidesDiffer;
        await this.#ready(otherSide(step.serving.side), { ...options, accept, sidesDiffer }, compared);
        // Now already, because this process may die right after the switch's commit.
        return this.#accepted.size === 0 ? done : { ...done, found: { notes: [...this.#accepted] } };
      }
      case "fence":
        await this.#fence(step.serving.side);
        return done;
      case "drain":
        await this.#drain();
        return done;
      case "decide": {
        const pause_ms = await this.#decide();
        return { ...done, found: { pause_ms, notes: [...this.#accepted] } };
      }
      case "cleanUp":
        return {
          ...done,
          found: { notes: await this.#cleanUp(step.keep, options.force === true), wish: {} },
        };
      case "end":
        return done;
      default:
        return step satisfies never;
    }
  }

  #opened(): Streams {
    assert(this.#streams !== undefined, "the step copy has opened the streams");
    return this.#streams;
  }

  async #open({ side, since }: Serving): Promise<Streams> {
    const { id, mover, turn, limits, throttle, fail } = this.#options;
    const copiesAgain = mover.copiesAgain(otherSide(side));
    return Streams.open(await mover.streams(side, turn), {
      id,
      since,
      turn,
      limits,
      throttle,
      copiesAgain,
      failed: fail,
    });
  }

  async #copy(serving: Serving): Promise<Performed> {
    const { id, mover, turn, lost, fail, logger } = this.#options;
    if (this.#streams === undefined) {
      this.#streams = await this.#open(serving);
      mover.accompany?.(serving.side, turn).catch(fail);
      // A higher number may be a later turn's.
      const isOver = (since: number): boolean => since !== serving.since && since < turn.number;
      for (const server of await mover.sources(turn)) {
        await withSession(server, turn.signal, (source) => dropSlots(source, id, isOver, turn.signal));
      }
    }
    const { why, lacksWal } = (await this.#streams.whyLost()) ?? {};
    if (why === undefined) {
      await this.#streams.copy(async () => serving.since === 0 && mover.addKeys?.(turn));
      await mover.setWhole?.(true, turn);
      return done;
    }
    if (!mover.copiesAgain(otherSide(serving.side))) {
      const advice = serving.side === "new" ? "There is no way back any more: complete" : "Cancel";
      throw materializerErrors.error("stream_lost", `${why}. ${advice} the workflow`);
    }
    // Before the first switch, the targets have never had the application's writes.
    if (this.#sidesDiffer && serving.since > 0) {
      throw sideKept(otherSide(serving.side), lost ?? why);
    }
    const overruns = lacksWal ? await this.#countOverrun(why) : undefined;
    logger.warn({ why }, "a stream is lost, so everything is copied again");
    await mover.setWhole?.(false, turn);
    await this.#streams.empty();
    await (overruns && mover.indexEmpty?.(turn));
    this.#copiedAgain = { at: new Date(), why: lost ?? why, overruns };
    return { outcome: { kind: "emptied" }, found: { lost: null, copied_again: this.#copiedAgain } };
  }

  async #follow(serving: Serving): Promise<Performed> {
    const { mover, turn, untilWork } = this.#options;
    await this.#opened().catchUp();
    const work = untilWork(serving).then(() => true);
    const hasWork = (signal: AbortSignal) =>
      Promise.race([work, sleep(weighEveryMs, signal).then(() => false)]);
    while (!(await (mover.exceedsPause === undefined ? work : scoped(turn.signal, hasWork)))) {
      // A shard that no stream needs may be down. The switch asks again.
      if (await this.#exceedsPause(serving, {}).catch(() => false)) {
        return incomplete;
      }
    }
    return done;
  }

  /** If so, the streams stop following, as a copy needs it. */
  async #exceedsPause({ side }: Serving, options: SwitchOptions): Promise<boolean> {
    const { mover, turn, logger } = this.#options;
    if ((await mover.exceedsPause?.(side, options, turn)) !== true) {
      return false;
    }
    logger.info("too many rows move for the pause of a switch, so the rows that stay are copied, too");
    await this.#opened().drain();
    return true;
  }

  get hasOverrun(): boolean {
    return this.#copiedAgain?.overruns !== undefined;
  }

  /** Throws if one more copy would only load the servers. */
  async #countOverrun(why: string): Promise<CopiedAgain["overruns"]> {
    const keptBytes = await this.#opened().keptBytes();
    const before = this.#copiedAgain?.overruns;
    const times =
      before !== undefined && String(before.keptBytes) === String(keptBytes) ? before.times + 1 : 1;
    if (times >= maxOverruns) {
      throw materializerErrors.error(
        "slot_overrun",
        `${why}. That has ended ${times} copies in a row: raise that setting there, and the copy begins again. Or cancel the workflow`,
      );
    }
    return { times, keptBytes };
  }

  /** Without the flag, only sides that were found equal get here. */
  async #checkComparison({ accept }: SwitchOptions, compared: WorkflowRecord["compared"]): Promise<void> {
    const { mover, turn } = this.#options;
    const effect = "Rows may be missing or different";
    const what = "a definition has changed or a server has failed over since the last comparison";
    if (accept === undefined) {
      if ((await mover.stamp?.(turn)) !== this.#comparedStamp) {
        const text = `${what}. The sides are compared again now: then try again`;
        throw materializerErrors.error("tables_differ", text);
      }
    } else if (compared !== "equal") {
      const why =
        compared === null ? "the sides haven't been compared" : "the last comparison found differences";
      accept(noteOf({ what: why, effect }));
    } else if ((await mover.stamp?.(turn).catch(() => "unknown")) !== this.#comparedStamp) {
      accept(noteOf({ what, effect }));
    }
  }

  async #ready(to: Side, options: Switch["options"], compared: WorkflowRecord["compared"]): Promise<void> {
    const { mover, turn } = this.#options;
    const streams = this.#opened();
    streams.follow();
    await checkLoss(options, "xml values", () => streams.obstacle());
    await mover.ready(to, options, turn, () => streams.catchUp());
    await this.#checkComparison(options, compared);
    const next = await this.#open({ side: to, since: turn.number });
    if (this.#sidesDiffer && next.fillsAnew) {
      const effect = `The ${otherSide(to)} side is kept as it is, because it may have the only copy of some rows`;
      options.accept?.(noteOf({ what: "this switch can't be undone", effect }));
    }
    await next.prepareTakeOver();
    this.#switch = { next, options };
    turn.doing("waiting for the streams to catch up", "waiting");
    for (let tries = 1; ; tries++) {
      const sinceMs = performance.now();
      await streams.catchUp();
      const lagMs = Math.round(performance.now() - sinceMs);
      if (lagMs < (options.mostPauseMs ?? defaultMaxPauseMs) / 4) {
        return;
      }
      if (tries === maxCatchUps) {
        throw materializerErrors.error(
          "pause_too_long",
          `the streams stay ${lagMs} ms behind: switch when less is written, or with a higher --max-pause`,
        );
      }
    }
  }

  #limit(ms: number): NodeJS.Timeout {
    return setTimeout(() => {
      const text = `the pause was ended after ${ms} ms, while it waited for ${this.#switch?.pause?.waitsFor}`;
      this.#options.fail(materializerErrors.error("pause_too_long", text));
    }, ms);
  }

  async #fence(from: Side): Promise<void> {
    assert(this.#switch !== undefined, "the switch is ready");
    const { options } = this.#switch;
    this.#switch.pause = {
      sinceMs: performance.now(),
      limit: this.#limit(options.mostPauseMs ?? defaultMaxPauseMs),
      waitsFor: "open transactions: try again, maybe with --cancel-after or a higher --max-pause",
    };
    this.#switch.pause.fence = await this.#options.mover.fence(from, options, this.#options.turn);
  }

  async #drain(): Promise<void> {
    assert(this.#switch?.pause !== undefined, "the serving side is fenced");
    this.#switch.pause.waitsFor = "the last changes: try again, maybe with a higher --max-pause";
    await this.#opened().drain();
    await this.#switch.next.takeOver();
    this.#switch.pause.waitsFor =
      "the rows that change their shard: try again, maybe with a higher --max-pause";
    await this.#switch.pause.fence?.carry?.();
  }

  /** Returns how long the pause was. */
  async #decide(): Promise<number> {
    const pause = this.#switch?.pause;
    assert(pause?.fence !== undefined, "the serving side is fenced");
    clearTimeout(pause.limit);
    const allowedMs = Math.max(maxDecideMs, this.#switch?.options.mostPauseMs ?? 0);
    pause.limit = this.#limit(allowedMs + maxDecideMsForTable * this.#opened().tableCount);
    pause.waitsFor =
      'its last commit. That commit may still have succeeded: "quorate workflow list" shows which side serves. If it hasn\'t, try again with a --max-pause above that time';
    await pause.fence.decide();
    clearTimeout(pause.limit);
    return Math.ceil(performance.now() - pause.sinceMs);
  }

  async #cleanUp(keep: Side, force: boolean): Promise<string[]> {
    const { id, mover, turn } = this.#options;
    const notes: string[] = [];
    for (const server of await mover.sources(turn)) {
      turn.doing(`removing the slots on ${server.name}`);
      const mayBeAway = force && (!server.isOurs || server.isFormer === true);
      const late = mayBeAway ? AbortSignal.timeout(maxForcedMs) : undefined;
      const signal = late === undefined ? turn.signal : AbortSignal.any([turn.signal, late]);
      try {
        await withSession(server, signal, (source) => dropSlots(source, id, () => true, signal));
      } catch (error) {
        if (late === undefined || turn.signal.aborted) {
          throw error;
        }
        notes.push(
          `${server.name} keeps its log until you run there: SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name ^@ 'quorate_${id}_'`,
        );
      }
    }
    return [...notes, ...(await mover.cleanUp(keep, force, turn))];
  }
}
