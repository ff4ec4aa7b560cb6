/** The history that a node keeps: its own samples and marks, the copies of other nodes, and the answers to readers. */
import { type Logger, messageOf } from "@quorate/common";
import type { Job } from "@quorate/config/jobs.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { NodeStatus } from "@quorate/proto";
import { parseEvent } from "@quorate/proto/coordination/events.ts";
import type { HistoryRange, HistoryRecord, Sample } from "@quorate/proto/history-operations.ts";
import type { OperationHandlers, ReplyOf } from "@quorate/proto/management.ts";
import type { EventLog } from "../event-log.ts";
import type { Part, SidecarEvent } from "../part.ts";
import { HistoryCopies } from "./history-copies.ts";
import { HistoryStore } from "./history-store.ts";
import { DdlNotes, jobMarks, type NewMark } from "./marks.ts";
import { SummaryBuilder } from "./summary.ts";

export type NodeHistoryOptions = {
  readonly id: string;
  readonly paths: NodePaths;
  readonly events: EventLog;
  readonly role: () => Pick<NodeStatus, "state" | "term"> | null;
  readonly jobs: () => readonly Job[];
  readonly logger: Logger;
};

const maxTextLength = 900;
const maxEvents = 500;
/** A Postgres that began longer ago than this was adopted, and its start has its mark already. */
const recentStartMs = 600_000;

export class NodeHistory implements Part {
  readonly #options: NodeHistoryOptions;
  readonly #store: HistoryStore;
  readonly #copies = new HistoryCopies();
  readonly #ddl: DdlNotes;
  #collecting: Promise<void> | undefined;
  #jobs: readonly Job[];
  /** The term that this node leads, or 0. It is undefined before the first report of Postgres. */
  #ledTerm: number | undefined;
  #state: "awake" | "suspended" | "ended" = "awake";

  constructor(options: NodeHistoryOptions) {
    const { paths, jobs, logger } = options;
    this.#options = options;
    this.#store = new HistoryStore(paths.history, (error) =>
      logger.warn(`can't write the history, so its newest part is kept in memory: ${messageOf(error)}`),
    );
    this.#ddl = new DdlNotes(paths.own);
    this.#jobs = jobs();
  }

  readonly handlers: Pick<OperationHandlers, "history" | "keepHistory"> = {
    history: (range, signal) => this.#answer(range, signal),
    keepHistory: async ({ records }) => {
      void this.#store.add(records);
      return {};
    },
  };

  start(): void {
    this.mark([{ what: "restart", text: "the sidecar started" }]);
  }

  suspend(isSuspended: boolean): void {
    this.#state = isSuspended ? "suspended" : "awake";
    if (isSuspended) {
      this.#copies.close();
    }
  }

  end(): void {
    this.#state = "ended";
    this.#copies.close();
  }

  noticed({ kind }: SidecarEvent): void {
    const role = kind === "status" ? this.#options.role() : null;
    if (kind === "crash") {
      this.mark([{ what: "restart", text: "PostgreSQL crashed" }]);
    } else if (role !== null) {
      const term = role.state === "leader" ? role.term : 0;
      if (term !== 0 && term !== (this.#ledTerm ?? term)) {
        this.mark([{ what: "leader", text: `${this.#options.id} became the leader in term ${term}`, term }]);
      }
      this.#ledTerm = term;
    }
  }

  /** A follower may learn of a job much later, so only the leader marks it. */
  recordChanged(): void {
    const before = this.#jobs;
    this.#jobs = this.#options.jobs();
    if (this.#ledTerm) {
      this.mark(jobMarks(before, this.#jobs));
    }
  }

  started(at: number): void {
    if (Date.now() - at < recentStartMs) {
      this.mark([{ what: "restart", text: "PostgreSQL started", at }]);
    }
  }

  mark(marks: readonly NewMark[]): void {
    this.#add(
      marks.map(({ at = Date.now(), text, fullText, ...rest }) => ({
        kind: "mark",
        node: this.#options.id,
        at,
        text: text.slice(0, maxTextLength),
        fullText: fullText?.slice(0, maxTextLength),
        ...rest,
      })),
    );
  }

  sample(sample: Omit<Sample, "kind" | "node">): void {
    this.#add([{ kind: "sample", node: this.#options.id, ...sample }]);
  }

  #add(records: readonly HistoryRecord[]): void {
    if (records.length > 0 && this.#state !== "ended") {
      void this.#store.add(records);
      this.#copies.add(records);
    }
  }

  /** Sends what is new to other nodes. It doesn't wait for the disk, because that may be what is wrong. */
  flush(status: NodeStatus): void {
    const send = (): void => (this.#state === "awake" ? this.#copies.send(status) : undefined);
    send();
    this.#collecting ??= this.#ddl
      .collect()
      .then(
        (marks) => this.mark(marks),
        () => undefined, // the next call tries again
      )
      .finally(() => {
        this.#collecting = undefined;
        send();
      });
  }

  async #answer(range: HistoryRange, signal: AbortSignal): Promise<ReplyOf<"history">> {
    const { sinceMs, stepMs, steps, marksUntilMs = 0 } = range;
    const samplesUntilMs = sinceMs + steps * stepMs;
    const untilMs = Math.max(samplesUntilMs, marksUntilMs);
    const builders = new Map<string, SummaryBuilder>();
    for await (const records of this.#store.read(sinceMs, untilMs)) {
      signal.throwIfAborted();
      for (const record of records.filter(({ kind, at }) => kind === "mark" || at < samplesUntilMs)) {
        const builder = builders.get(record.node) ?? new SummaryBuilder(record.node, range);
        builders.set(record.node, builder);
        builder.add(record);
      }
    }
    const events = (await this.#options.events.read(Infinity)).filter((line) => {
      const atMs = Date.parse(parseEvent(line)?.at ?? "");
      return atMs >= sinceMs && atMs < untilMs;
    });
    return { nodes: [...builders.values()].map(({ summary }) => summary), events: events.slice(-maxEvents) };
  }
}
