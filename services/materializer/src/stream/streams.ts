/** All streams of one direction of a workflow, for one turn. */
import { codeOf, sleep } from "@quorate/common";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { scoped } from "../server.ts";
import type { Loss } from "../uncompared.ts";
import { type Comparison, compare, takePairings } from "./compare.ts";
import { Copier, type CopyLimits } from "./copier.ts";
import { Follower } from "./follower.ts";
import { logPumps } from "./log-pump.ts";
import type { Lsn } from "./lsn.ts";
import { type StreamPlan, sqlName } from "./plan.ts";
import { whileRoom } from "./room.ts";
import { createSlot, dropSlot, keptBytes, mark, slotStart, spreadSlot, streamName } from "./slots.ts";
import {
  endOfLog,
  openStream,
  positionOf,
  type Stream,
  type StreamLoss,
  tablesOf,
  whyLost,
} from "./stream.ts";
import type { Throttle } from "./throttle.ts";
import { whyXmlChanges } from "./xml.ts";

export type StreamsOptions = {
  readonly id: string;
  readonly since: number;
  readonly turn: Turn;
  readonly limits: CopyLimits;
  readonly throttle: Throttle;
  /** The targets may be emptied, if the streams are lost. */
  readonly copiesAgain: boolean;
  /** Hears when following fails, which nobody may be waiting for. It must end the turn. */
  readonly failed: (error: unknown) => void;
};

export type StreamsProgress = {
  readonly copiedBytes: number;
  readonly totalBytes: number;
  /** The ledgers have the bytes of all tables, so those stay known after the copy. */
  readonly isCounted?: boolean;
  /** Since the streams began to follow. */
  readonly changes: number;
  /** The age of the oldest change that isn't applied. Undefined while they don't follow. */
  readonly lagMs: number | undefined;
};

type Following = {
  readonly stream: Stream;
  readonly follower: Follower;
  readonly ended: Promise<void>;
  /** Ends of the source's log that it has yet to pass, oldest first. */
  behind: { readonly lsn: Lsn; readonly atMs: number }[];
};

/** An hour of looks, at one a second. */
const maxLooks = 3_600;
/** For followers to copy a slot. A copy begins without them then, and a switch is refused. */
const firstSpreadMs = 2_000;
const maxSpreadMs = 20_000;
const maxStandingMs = 2_000;

export class Streams {
  readonly #streams: readonly Stream[];
  readonly #options: StreamsOptions;
  readonly #copiers: readonly Copier[];
  #following: readonly Following[] = [];

  private constructor(streams: readonly Stream[], options: StreamsOptions) {
    this.#streams = streams;
    this.#options = options;
    this.#copiers = streams.map((stream) => new Copier(stream, options.limits, options.throttle));
  }

  static async open(plans: readonly StreamPlan[], options: StreamsOptions): Promise<Streams> {
    const { id, since, turn } = options;
    const pumpOf = logPumps(turn.signal);
    const open = (plan: StreamPlan, at: number): Promise<Stream> =>
      openStream(plan, { id, stream: streamName(id, since, at), turn: turn.number }, pumpOf, turn);
    return new Streams(await Promise.all(plans.map(open)), options);
  }

  async #each(work: (stream: Stream) => Promise<unknown>): Promise<void> {
    await Promise.all(this.#streams.map(work));
  }

  get fillsAnew(): boolean {
    return this.#streams.some(({ plan }) => plan.fillsAnew);
  }

  async whyLost(): Promise<StreamLoss | undefined> {
    const { since, copiesAgain } = this.#options;
    // Such a target got its position in the switch. A copy would add all rows to those that it has.
    const unbegun = this.#streams.find((stream) => positionOf(stream) === undefined);
    if (unbegun !== undefined && since > 0 && !copiesAgain) {
      return { why: `${unbegun.lanes[0]?.plan.target.name} has lost the commits of the switch` };
    }
    const why = (await Promise.all(this.#streams.map(whyLost))).find((each) => each !== undefined);
    return why !== undefined && since > 0 && this.fillsAnew
      ? {
          why: "with --back, or with rows that follow no parent, all rows are copied again after a switch, and if a slot is lost",
        }
      : why;
  }

  /** From then on the streams are lost. */
  #dropSlot({ source, name }: Stream): Promise<void> {
    return dropSlot(source, name, this.#options.turn.signal);
  }

  /** All of them, because they may share tables. The slots go first, so that an interrupted call is noticed. */
  async empty(): Promise<void> {
    await this.#each((stream) => this.#dropSlot(stream));
    for (const stream of this.#streams) {
      for (const [{ writer, ledger }, tables] of await tablesOf(stream)) {
        for (const table of tables) {
          await writer.empty(table);
        }
        await writer.finish((client) => ledger.commitEmptied(client));
      }
    }
  }

  /** A change that can't be applied would come again and again. To drop another stream's slot would end the turn too early. */
  async #giveUpIfLost<T>(stream: Stream, work: Promise<T>): Promise<T> {
    try {
      return await work;
    } catch (error) {
      if (codeOf(error) === "stream_lost" && this.#options.copiesAgain) {
        await this.#dropSlot(stream);
      }
      throw error;
    }
  }

  async #createSlot({ source, name, plan }: Stream): Promise<void> {
    const { signal, doing } = this.#options.turn;
    if (typeof (await slotStart(source, name)) === "string") {
      doing(`making a slot on ${plan.source.name}, which waits for its open transactions`, "waiting");
      await dropSlot(source, name, signal);
      await createSlot(source, name);
      await spreadSlot(plan.source, source, name, { maxMs: firstSpreadMs, signal });
    }
  }

  /** Without this slot there would be no way back. */
  async #spreadSlot({ source, name, plan }: Stream): Promise<void> {
    const { signal, doing } = this.#options.turn;
    doing(`waiting for the followers of ${plan.source.name} to copy a slot`, "waiting");
    if (!(await spreadSlot(plan.source, source, name, { maxMs: maxSpreadMs, signal }))) {
      throw materializerErrors.error(
        "slot_not_copied",
        `a follower of ${plan.source.name} doesn't copy the slot for the way back: see its log, or stop that node`,
      );
    }
  }

  /** They must not be lost. */
  async copy(addKeys: () => Promise<unknown>): Promise<void> {
    const { signal, doing } = this.#options.turn;
    await this.#each(async (stream) => positionOf(stream) === undefined && this.#createSlot(stream));
    await this.whileRoom(() => {
      const copies = this.#copiers.map((copier, at) =>
        this.#giveUpIfLost(this.#streams[at] as Stream, copier.run(signal, doing, addKeys)),
      );
      const all = Promise.all(copies);
      const waits = this.#streams.map(async (stream, at) => {
        await copies[at];
        await this.#followUntil(stream, all);
      });
      return Promise.all([all, ...waits]);
    });
  }

  /** A stream whose copy is done would lose its slot while another one copies for hours. */
  async #followUntil(stream: Stream, others: Promise<unknown>): Promise<void> {
    const { signal } = this.#options.turn;
    const isSoon = await scoped(signal, (signal) =>
      Promise.race([others.then(() => true), sleep(maxStandingMs, signal).then(() => false)]),
    );
    if (!isSoon) {
      const follower = new Follower(stream);
      const ended = this.#giveUpIfLost(stream, follower.run(signal));
      await Promise.race([others, ended]);
      follower.stopAt(await mark(stream.source));
      await ended;
    }
  }

  get tableCount(): number {
    const lanes = this.#streams.flatMap(({ lanes }) => lanes);
    return new Set(lanes.flatMap(({ plan }) => plan.tables.map(({ source }) => sqlName(source)))).size;
  }

  /** How much WAL each source keeps for a slot. */
  keptBytes(): Promise<number[]> {
    return Promise.all(this.#streams.map(({ source }) => keptBytes(source)));
  }

  /** For work that makes the targets larger. */
  whileRoom<T>(work: () => Promise<T>): Promise<T> {
    return whileRoom(
      () => this.#copiers.flatMap(({ uncopied }) => uncopied),
      this.#options.turn.signal,
      work,
    );
  }

  /** Returns at once. */
  follow(): void {
    if (this.#following.length > 0) {
      return;
    }
    this.#following = this.#streams.map((stream) => {
      const follower = new Follower(stream);
      const ended = this.#giveUpIfLost(stream, follower.run(this.#options.turn.signal));
      ended.catch(this.#options.failed);
      return { stream, follower, ended, behind: [] };
    });
  }

  /** Waits until what has committed so far is applied. */
  async catchUp(): Promise<void> {
    this.follow();
    await Promise.all(
      this.#following.map(async ({ stream, follower, ended }) =>
        Promise.race([follower.reach(await mark(stream.source)), ended]),
      ),
    );
  }

  /** The same, and then they stop following. */
  async drain(): Promise<void> {
    this.follow();
    await Promise.all(
      this.#following.map(async ({ stream, follower, ended }) => {
        follower.stopAt(await mark(stream.source));
        await ended;
      }),
    );
    this.#following = [];
  }

  /** They follow afterwards. */
  compare(): Promise<Comparison> {
    const { signal, doing } = this.#options.turn;
    return scoped(signal, async (signal) => {
      doing("taking snapshots to compare, which waits for open transactions", "waiting");
      await this.drain();
      const pairings = await takePairings(this.#streams, signal);
      this.follow();
      return compare(pairings, doing, signal);
    });
  }

  /** Why rows would change on their way, although a comparison calls them equal. */
  obstacle(): Promise<Loss | undefined> {
    return whyXmlChanges(this.#streams, this.#options.turn.signal);
  }

  /** For the streams of the side that is about to serve. Their targets will be equal to their sources. */
  async prepareTakeOver(): Promise<void> {
    await this.#each(async (stream) => {
      // Without a slot it is lost from the start, so that not even a new runner follows with it.
      if (stream.plan.fillsAnew !== true) {
        await this.#createSlot(stream);
        await this.#spreadSlot(stream);
      }
      for (const { plan, writer, ledger } of stream.lanes) {
        const all = new Map(plan.tables.map(({ source }) => [sqlName(source), { rows: 0 }]));
        await writer.finish((client) => ledger.commitCopied(client, all));
      }
    });
  }

  /** Now they are, and nobody writes. What the sources have in their logs so far never comes back. */
  async takeOver(): Promise<void> {
    await this.#each(async ({ source, lanes }) => {
      const position = await mark(source);
      await Promise.all(
        lanes.map(({ writer, ledger }) => writer.finish((client) => ledger.commitPosition(client, position))),
      );
    });
  }

  /** Each call looks at the sources' logs. */
  async progress(): Promise<StreamsProgress> {
    const following = this.#following;
    const nowMs = performance.now();
    const lags = await Promise.all(
      following.map(async (each) => {
        const now = { lsn: await endOfLog(each.stream.source), atMs: nowMs };
        each.behind = [...each.behind.slice(0, maxLooks), now].filter(
          ({ lsn }) => lsn > each.follower.passed,
        );
        return nowMs - (each.behind[0]?.atMs ?? nowMs);
      }),
    );
    const copies = this.#copiers.map(({ progress }) => progress);
    const copied = this.#streams.flatMap(({ lanes }) =>
      lanes.flatMap(({ ledger }) => [...ledger.copied.values()]),
    );
    return {
      isCounted: copied.length > 0 && copied.every(({ bytes }) => bytes !== undefined),
      copiedBytes: copies.reduce((sum, { done }) => sum + done, 0),
      totalBytes: copies.reduce((sum, { total }) => sum + total, 0),
      changes: following.reduce((sum, { follower }) => sum + follower.applied, 0),
      lagMs: following.length === 0 ? undefined : Math.max(...lags),
    };
  }
}
