/**
 * Stores the results of this node's last restore test and verification. Otherwise a restart of the sidecar would end
 * their alarms, and skip a run that is due.
 */
import path from "node:path";
import { backupReportSchema } from "@quorate/backup/backup-report.ts";
import { formats, type Logger, readStored, stamped, writeCheckedJson } from "@quorate/common";
import { z } from "zod";

export type Task = "restoreTest" | "verify";

const resultSchema = backupReportSchema.shape.lastRun.unwrap();
const schema = z.object({
  place: z.string(),
  restoreTest: resultSchema.optional(),
  verify: resultSchema.optional(),
});

export type TaskResult = z.infer<typeof resultSchema>;

/** A failure of the disk is only logged, because backups must go on. */
export class TaskMemory {
  readonly #file: string;
  readonly #logger: Logger;
  #stored: z.infer<typeof schema>;
  #writing: Promise<void> = Promise.resolve();

  /** `place` identifies the repository. The results of another one are ignored. */
  constructor(directory: string, place: string, logger: Logger) {
    this.#file = path.join(directory, "tasks.json");
    this.#logger = logger;
    this.#stored = { place };
  }

  async load(): Promise<Partial<Record<Task, TaskResult | undefined>>> {
    try {
      const read = await readStored(formats.backupTasks, schema, this.#file);
      if (read.kind === "damaged") {
        this.#logger.warn({ file: this.#file, reason: read.reason }, "backups: the last results are damaged");
      } else if (read.kind === "ok" && read.value.place === this.#stored.place) {
        this.#stored = read.value;
      }
    } catch (error) {
      this.#logger.warn({ err: error, file: this.#file }, "backups: could not read the last results");
    }
    return this.#stored;
  }

  store(task: Task, result: TaskResult | undefined): void {
    this.#stored = { ...this.#stored, [task]: result };
    this.#writing = this.#writing
      .then(() => writeCheckedJson(this.#file, stamped(formats.backupTasks, this.#stored)))
      .catch((error: unknown) =>
        this.#logger.warn({ err: error, task }, "backups: could not store the result"),
      );
  }

  /** Waits until everything is on disk. */
  end(): Promise<void> {
    return this.#writing;
  }
}
