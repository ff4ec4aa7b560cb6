/**
 * The incarnation of this node's data directory, which the code also calls its life. A node that lost its disk comes
 * back as another incarnation, and has forgotten what the old one promised and acknowledged. The incarnation is a
 * file in the data directory (quorate.life), so neither exists without the other: if a volume is mounted late, its
 * incarnation comes with it.
 */

import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { formats, type PostgresOwner, readStored, stamped, writeCheckedJson } from "@quorate/common";
import { lifeFile } from "@quorate/config/node-paths.ts";
import { isIncarnation } from "@quorate/consensus";
import { z } from "zod";

export type Life = {
  readonly incarnation: string;
  /**
   * Says whether the node may stream as a member. A copy is admitted only when it knows that no rules in force count
   * on another incarnation.
   */
  readonly admitted: boolean;
};

export const lifeSchema = z.object({ incarnation: z.string().refine(isIncarnation), admitted: z.boolean() });
export const lifeFileSchema = lifeSchema.extend({ node: z.string(), promises: z.string().optional() });

const incarnationBytes = 9;

export type LifeStoreOptions = {
  readonly node: string;
  readonly data: string;
  /** The name of the file that holds this node's promises: without that file the data has forgotten them. */
  readonly promises: string;
  /** Base backups read the file as this user. */
  readonly owner: PostgresOwner;
  readonly onError: (message: string) => unknown;
};

export class LifeStore {
  readonly #options: LifeStoreOptions;
  #last: Promise<unknown> = Promise.resolve();

  constructor(options: LifeStoreOptions) {
    this.#options = options;
  }

  /**
   * Data without an incarnation is from the first release or from a restored cluster, so it has counted before or is
   * the first node. If the file is damaged or belongs to another node, it is unknown whose data this is, so the data
   * must not count.
   */
  async load(): Promise<Life> {
    const { data, onError } = this.#options;
    const read = await this.read(data);
    if (typeof read === "object") {
      return read;
    }
    if (read !== "absent") {
      onError(`${join(data, lifeFile)} ${read}: this node counts as a new one`);
    }
    const life = newLife(read === "absent");
    await this.write(data, life);
    return life;
  }

  /** Returns the incarnation of any data directory, or says in words why it has none that can be used. */
  async read(directory: string): Promise<Life | "absent" | string> {
    const read = await readStored(formats.life, lifeFileSchema, join(directory, lifeFile));
    if (read.kind !== "ok") {
      return read.kind === "absent" ? "absent" : "can't be used";
    }
    const { node, promises = this.#options.promises } = read.value;
    if (node !== this.#options.node) {
      return `belongs to node ${node}`;
    }
    return promises === this.#options.promises ? lifeOf(read.value) : "belongs to lost promises";
  }

  /** Gives new data its incarnation, before the data is moved to where it counts. */
  async begin(directory: string, admitted: boolean): Promise<Life> {
    const life = newLife(admitted);
    await this.#write(directory, life, async () => ({})); // a copy brings the file of its source along
    return life;
  }

  admit(incarnation: string): Promise<void> {
    return this.write(this.#options.data, { incarnation, admitted: true });
  }

  /** If the incarnation stays the same, the fields of a newer release are kept. */
  write(directory: string, life: Life): Promise<void> {
    return this.#write(directory, life, async () => {
      const read = await readStored(formats.life, lifeFileSchema, join(directory, lifeFile));
      return read.kind === "ok" && read.value.incarnation === life.incarnation ? read.value : {};
    });
  }

  #write(directory: string, life: Life, kept: () => Promise<object>): Promise<void> {
    const { node, promises, owner } = this.#options;
    const write = this.#last.then(async () =>
      writeCheckedJson(
        join(directory, lifeFile),
        stamped(formats.life, { ...(await kept()), node, promises, ...life }),
        owner === undefined ? {} : { owner },
      ),
    );
    this.#last = write.catch(() => undefined);
    return write;
  }
}

const lifeOf = ({ incarnation, admitted }: Life): Life => ({ incarnation, admitted });

export function newLife(admitted: boolean): Life {
  return { incarnation: randomBytes(incarnationBytes).toString("base64url"), admitted };
}
