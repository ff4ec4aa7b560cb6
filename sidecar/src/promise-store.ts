/**
 * The promise on disk (state/promise.json): I4, a promise is never forgotten or lowered. The file has a name of its own,
 * which the node's data remembers (life-store.ts): data that comes back where the promises were lost has forgotten them.
 */
import { randomBytes } from "node:crypto";
import { formats, readStored, stamped, writeCheckedJson } from "@quorate/common";
import { ConfigError } from "@quorate/config/config-file.ts";
import { coordinatorId, type Promised, term } from "@quorate/consensus";
import { z } from "zod";

export const promiseSchema = z.object({
  term: z.number().int().min(0).max(0xffffffff),
  coordinator: z.string().nullable(),
  name: z.string(),
});

export class PromiseStore {
  readonly #file: string;
  #name = "";
  /** The loaded value is kept, so that a write preserves the fields of a newer release. */
  #loaded: object = {};
  /** Writes run one after the other, in the order of the calls. */
  #last: Promise<unknown> = Promise.resolve();

  constructor(file: string) {
    this.#file = file;
  }

  /** The name identifies this file for as long as it exists. It is known once the file is loaded. */
  get name(): string {
    return this.#name;
  }

  /**
   * Returns what was promised last. The file is made at the very first start, when the node has no data yet. So a
   * node that has data but lacks the file, or has a damaged one, has forgotten its promise and must not take part any
   * more.
   */
  async load(hasData: boolean): Promise<Promised | null> {
    const read = await readStored(formats.promise, promiseSchema, this.#file);
    if (read.kind === "ok") {
      this.#loaded = read.value;
      this.#name = read.value.name;
      return toPromised(read.value);
    }
    if (read.kind === "absent" && !hasData) {
      this.#name = newName();
      await this.save(null);
      return null;
    }
    const problem = read.kind === "absent" ? "is missing" : `is damaged (${read.reason})`;
    throw new ConfigError(
      `${this.#file} ${problem}, so this node no longer knows what it promised. If a volume isn't mounted, mount it. If the file is lost for good, remove what is left of it, and rename the node's directory data/ to data.lost/. Never remove that directory, which may be the last copy (docs/recover.md, "What needs a person")`,
    );
  }

  /** Data that isn't told the new name has forgotten these promises. */
  rename(promise: Promised | null): Promise<void> {
    this.#name = newName();
    return this.save(promise);
  }

  /** Waits for the writes that were asked for. Later ones never get their turn. */
  close(): Promise<unknown> {
    const last = this.#last;
    this.#last = new Promise(() => undefined);
    return last;
  }

  /** Fulfilled when the promise is on disk. */
  save(promise: Promised | null): Promise<void> {
    const value = stamped(formats.promise, {
      ...this.#loaded,
      term: promise?.term ?? 0,
      coordinator: promise?.coordinator ?? null,
      name: this.#name,
    });
    const write = this.#last.then(() => writeCheckedJson(this.#file, value));
    this.#last = write.catch(() => undefined);
    return write;
  }
}

export function newName(): string {
  return randomBytes(9).toString("base64url");
}

function toPromised(stored: z.infer<typeof promiseSchema>): Promised | null {
  if (stored.coordinator === null) {
    return null;
  }
  return { term: term(stored.term), coordinator: coordinatorId(stored.coordinator) };
}
