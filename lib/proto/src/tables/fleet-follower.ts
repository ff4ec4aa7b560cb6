/** Follows a fleet's map, and keeps it in memory and in a file for the times when the fleet's own cluster is away. */
import { readFile } from "node:fs/promises";
import { codeOf, decodeText, formats, type Logger, stamped, writeDurable } from "@quorate/common";
import { FleetMap, type MapChanges, parseMapChanges } from "@quorate/config/fleet-map.ts";
import { changesSinceSql } from "./fleet-tables.ts";

export type MapFollowerOptions = {
  /** Runs a query on the leader of the fleet's own cluster, and gives its one value. It must end in bounded time. */
  readonly ask: (sql: string) => Promise<string>;
  readonly file: string;
  /** These tenants are new, different or gone. */
  readonly changed: (names: readonly string[]) => void;
  readonly log: Logger;
};

const pollMs = 1_000;
/** Queries are at least this far apart, however many callers want to catch up. */
const spacingMs = 20;
/** The file is written at most this often. */
const saveEveryMs = 5_000;

export class MapFollower {
  readonly map = new FleetMap();
  readonly #options: MapFollowerOptions;
  #timer: NodeJS.Timeout | undefined;
  #state: "new" | "following" | "away" | "closed" = "new";
  #last: Promise<unknown> = Promise.resolve();
  #next: Promise<boolean> | undefined;
  #saved = { stamp: "", atMs: Number.NEGATIVE_INFINITY, done: Promise.resolve() };
  #readAtMs = performance.now();

  constructor(options: MapFollowerOptions) {
    this.#options = options;
  }

  /** The time since the cluster's last answer, or since the start if it has never answered. */
  get ageMs(): number {
    return performance.now() - this.#readAtMs;
  }

  /** Reads the file. It doesn't wait for the cluster. */
  async start(): Promise<void> {
    const { file, log } = this.#options;
    try {
      this.#apply(parseMapChanges(decodeText(await readFile(file), file), file));
      this.#saved.stamp = this.map.position.stamp;
    } catch (error) {
      if (codeOf(error) === "newer_format") {
        throw error;
      }
      if (codeOf(error) !== "ENOENT") {
        log.warn({ file, error }, "the copy of the fleet's map can't be used");
      }
    }
    this.#timer = setInterval(() => {
      void this.catchUp();
      if (performance.now() - this.#saved.atMs >= saveEveryMs) {
        this.#save();
      }
    }, pollMs).unref();
    void this.catchUp();
  }

  /** Returns true if the map then has everything that was committed before this call. */
  catchUp(): Promise<boolean> {
    if (this.#next === undefined) {
      this.#next = this.#last.then(() => {
        this.#next = undefined;
        return this.#state !== "closed" && this.#read();
      });
      this.#last = this.#next.then(() => new Promise((resolve) => setTimeout(resolve, spacingMs)));
    }
    return this.#next;
  }

  async #read(): Promise<boolean> {
    const { ask, file, log } = this.#options;
    const { fleet, stamp } = this.map.position;
    try {
      const changes = parseMapChanges(await ask(changesSinceSql(stamp)), "the fleet's map");
      if (this.#state === "closed") {
        return false;
      }
      if (fleet !== "" && changes.fleet !== fleet) {
        throw new Error(`the cluster has another fleet's map; to accept it, remove ${file} and restart`);
      }
      this.#apply(changes);
      if (this.#state !== "following") {
        log.info({ tenants: this.map.tenants.size }, "following the fleet's map");
      }
      this.#state = "following";
      this.#readAtMs = performance.now();
    } catch (error) {
      if (this.#state === "new" || this.#state === "following") {
        log.warn({ error }, "the fleet's map can't be read; the last one stays in use");
        this.#state = "away";
      }
    }
    return this.#state === "following";
  }

  #apply(changes: MapChanges): void {
    const { changed, invalid } = this.map.apply(changes);
    if (invalid.length > 0) {
      this.#options.log.error(
        { tenants: invalid.slice(0, 20) },
        "ignoring invalid entries of the fleet's map",
      );
    }
    if (changed.length > 0) {
      this.#options.changed(changed);
    }
  }

  #save(): void {
    const { file, log } = this.#options;
    const { stamp } = this.map.position;
    if (stamp === this.#saved.stamp) {
      return;
    }
    const done = this.#saved.done
      .then(() => writeDurable(file, JSON.stringify(stamped(formats.fleetMap, this.map.whole()))))
      .catch((error: unknown) => {
        this.#saved.stamp = "";
        log.warn({ file, error }, "the copy of the fleet's map can't be written");
      });
    this.#saved = { stamp, atMs: performance.now(), done };
  }

  async close(): Promise<void> {
    this.#state = "closed";
    clearInterval(this.#timer);
    this.#save();
    await this.#saved.done;
  }
}
