/**
 * A STABLE trigger must see nothing of its statement, also if a far action fires it on a shard where that statement has
 * written before. So the shards report the command with which it has begun, see extension/src/sharding/triggers/waiting.c.
 */
import type { ShardName } from "@quorate/sharding";

const inSubject = (value: string): string => `x${Buffer.from(value).toString("hex")}`;

export class StatementStarts {
  /** By the depth of the triggers, which tells a statement from those of its triggers. */
  readonly #commands = new Map<number, Map<ShardName, string>>();
  readonly #depths = new WeakMap<object, number>();

  /** `text`: the report "start", without that word. `batch`: what stands for the one that it follows. */
  hear(from: ShardName, text: string, batch: object | undefined): void {
    const [depth, command = ""] = text.split(" ");
    void (batch && this.#depths.set(batch, Number(depth)));
    const known = this.#commands.get(Number(depth)) ?? new Map<ShardName, string>();
    this.#commands.set(Number(depth), known.set(from, known.get(from) ?? command));
  }

  /** Infinity if the batch has come without such a report. */
  depthOf(batch: object): number {
    return this.#depths.get(batch) ?? Number.POSITIVE_INFINITY;
  }

  /** The statements with this depth or a greater one have ended. */
  forgetFrom(depth: number): void {
    for (const each of this.#commands.keys()) {
      void (each >= depth && this.#commands.delete(each));
    }
  }

  /** The subject of a far action for this shard. After the duty and three names, it has the depth unless that is 1. */
  subjectFor(shard: ShardName, subject: string): string {
    const [duty, schema, table, name, given] = subject.split("x");
    const depth = given === undefined ? "1" : Buffer.from(given, "hex").toString();
    const command = this.#commands.get(Number(depth))?.get(shard);
    return command === undefined
      ? subject
      : [duty, schema, table, name].join("x") + inSubject(depth) + inSubject(command);
  }
}
