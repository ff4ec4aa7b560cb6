/** Where each shard's restore ends. For a moment between two restore points, it reads the WAL between them. */
import { hash } from "node:crypto";
import { scanArchive } from "@quorate/backup/archive-scan.ts";
import { timelineAt } from "@quorate/backup/point-files.ts";
import { lsnOf, lsnText } from "@quorate/backup/wal-archive.ts";
import type { ShardCut } from "@quorate/config/restore-points.ts";
import { Drawn, findCut, Log, type LogRecord, type LogSpan, onOwnClock } from "@quorate/sharding/cut.ts";
import type { BackupSource } from "../backups/backup-source.ts";
import { say, warn } from "../report.ts";
import { type Between, type Goal, unreachable } from "./point-choice.ts";
import { targetAt } from "./point-list.ts";

export type Repository = Pick<BackupSource, "pgbackrest" | "stanza">;
export type WithRepository = (
  shard: string,
  work: (repository: Repository) => Promise<void>,
) => Promise<void>;

/** By shard. */
export type Cuts = Readonly<Record<string, ShardCut>>;

type Stretch = LogSpan & {
  readonly shard: string;
  readonly timeline: number | undefined;
  readonly decisions: ReadonlySet<string>;
};

/** Of all logs together. So many take about 1 GB. */
const maxRecords = 4_000_000;
const progressMs = 3_000;

function stretchOf(shard: string, { micros, before, after }: Between): Stretch {
  const both = [before, after].flatMap((point) => point.logs[shard] ?? []);
  return {
    shard,
    timeline: timelineAt(after, shard),
    identifier: both[0]?.identifier ?? "",
    from: lsnOf(before.lsns[shard] ?? ""),
    to: lsnOf(after.lsns[shard] ?? ""),
    micros: onOwnClock(
      micros,
      both.map(({ aheadMs }) => aheadMs),
    ),
    decisions: new Set(both.flatMap(({ decisions }) => decisions)),
  };
}

const notBetween = ({ micros, before, after }: Between, problem: string): Error =>
  unreachable(micros, problem, [before, after]);

class Search {
  readonly #between: Between;
  readonly #withRepository: WithRepository;
  readonly #logs: Log[] = [];
  #saidAtMs = performance.now();

  constructor(between: Between, withRepository: WithRepository) {
    this.#between = between;
    this.#withRepository = withRepository;
  }

  /** Home comes first. */
  async run(
    shards: readonly string[],
  ): Promise<Pick<ShardCut, "decided" | "sequences"> & { stops: bigint[] }> {
    const { before, after } = this.#between;
    const stretches = shards.map((shard) => stretchOf(shard, this.#between));
    for (const stretch of stretches) {
      const log = new Log(stretch);
      this.#logs.push(log);
      log.reached(await this.#read(stretch, (record) => log.add(record)));
    }
    const cut = findCut(this.#logs, { before: before.decided, after: after.decided });
    if (cut.kind === "short") {
      throw this.#lacksWal(stretches.find(({ identifier }) => identifier === cut.identifier)?.shard);
    }
    if (cut.kind === "no decision") {
      throw notBetween(this.#between, `${cut.name} was committed without a decision, probably by hand`);
    }
    for (const shard of shards.filter((_, at) => cut.ends[at]?.isEarly)) {
      warn(
        `${shard} ends a little before that moment: its next transaction needs one that is later by another shard's clock.`,
      );
    }
    const stops = cut.ends.map(({ stop }) => stop);
    const rest = { ...(stretches[0] as Stretch), from: stops[0] as bigint };
    const drawn = new Drawn(rest);
    if ((await this.#read(rest, (record) => drawn.add(record))) < rest.to) {
      throw this.#lacksWal(rest.shard);
    }
    const sequences = drawn.reaches.map(({ file, low, high }) => ({
      file,
      low: String(low),
      high: String(high),
    }));
    return { stops, decided: [...cut.decided], sequences };
  }

  #lacksWal(shard: string | undefined): Error {
    return notBetween(this.#between, `the archive of ${shard} lacks WAL around that moment`);
  }

  async #read(stretch: Stretch, take: (record: LogRecord) => void): Promise<bigint> {
    const onSegment = (done: number, total: number): void => {
      if (this.#logs.reduce((sum, { size }) => sum + size, 0) > maxRecords) {
        throw notBetween(this.#between, "too many transactions lie between the restore points around it");
      }
      if (performance.now() - this.#saidAtMs > progressMs) {
        this.#saidAtMs = performance.now();
        say(`${stretch.shard}: searched ${done} of ${total} segments of WAL for the moment`);
      }
    };
    let reached = stretch.from;
    await this.#withRepository(stretch.shard, async ({ pgbackrest, stanza }) => {
      reached = await scanArchive({ ...stretch, pgbackrest, stanza, onSegment }, take).catch(
        (error: unknown) => {
          throw error instanceof RangeError
            ? notBetween(this.#between, `the WAL of ${stretch.shard} can't be read (${error.message})`)
            : error;
        },
      );
    });
    return reached;
  }
}

/** It only reads the repositories, and gives the same on every machine. */
export async function searchCuts(goal: Goal, withRepository: WithRepository): Promise<Cuts> {
  const { name, decided, window } = goal;
  const shards = Object.keys(goal.backups);
  const each = (cutOf: (at: number, shard: string) => Pick<ShardCut, "target"> & Partial<ShardCut>): Cuts =>
    Object.fromEntries(
      shards.map((shard, at) => [shard, { mark: name, shards, decided, sequences: [], ...cutOf(at, shard) }]),
    );
  if (window === undefined) {
    return each((_, shard) => ({ target: targetAt(goal, shard) }));
  }
  if (window.kind === "alone") {
    return each(() => ({ target: window.target }));
  }
  const found = await new Search(window, withRepository).run(shards);
  return each((at, shard) => ({
    mark: `${name}-${hash("sha256", found.stops.join()).slice(0, 8)}`,
    target: {
      kind: "lsn",
      lsn: lsnText(found.stops[at] as bigint),
      timeline: timelineAt(window.after, shard),
    },
    decided: found.decided,
    sequences: at === 0 ? found.sequences : [],
  }));
}
