/**
 * What gateways hold, for the next run of the sidecar. It needn't survive a loss of power, which ends all connections to
 * this Postgres anyway: nothing waits for the disk to be synced. A file that can't be written is emptied. So the next
 * sidecar knows that it knows nothing, and doesn't take old leases for all that there are.
 */
import { readFile, rename, writeFile } from "node:fs/promises";
import { codeOf } from "@quorate/common";
import { z } from "zod";
import type { Kept } from "./lease-table.ts";

const schema = z.array(z.object({ holder: z.string(), held: z.number().int().min(0) }));

export class LeaseFile {
  readonly #name: string;
  readonly #warn: (error: unknown) => void;
  /** The write that is under way, and the one that comes next: however many ask, there is one of each. */
  #writing: Promise<boolean> = Promise.resolve(true);
  #next: Promise<boolean> | undefined;
  #failing = false;

  constructor(name: string, warn: (error: unknown) => void) {
    this.#name = name;
    this.#warn = warn;
  }

  /** Returns an empty list if nothing was ever leased, and null if the file can't be read. */
  async load(): Promise<readonly Kept[] | null> {
    try {
      return schema.parse(JSON.parse(await readFile(this.#name, "utf8")));
    } catch (error) {
      if (codeOf(error) === "ENOENT") {
        return [];
      }
      this.#warn(error);
      return null;
    }
  }

  /** Returns true when the file has what `current` returns at this time or later, and false if it can't be written. */
  save(current: () => readonly Kept[]): Promise<boolean> {
    this.#next ??= this.#writing.then(() => {
      this.#next = undefined;
      this.#writing = this.#write(current());
      return this.#writing;
    });
    return this.#next;
  }

  async #write(kept: readonly Kept[]): Promise<boolean> {
    try {
      await writeFile(`${this.#name}.new`, `${JSON.stringify(kept)}\n`, { mode: 0o600 });
      await rename(`${this.#name}.new`, this.#name);
      this.#failing = false;
    } catch (error) {
      // A series of failures is logged only once.
      if (!this.#failing) {
        this.#warn(error);
      }
      this.#failing = true;
      await writeFile(this.#name, "", { mode: 0o600 }).catch(() => undefined);
    }
    return !this.#failing;
  }
}
