/** Only for programs of release 0.2, where this held the keys of a statement until its shard was chosen. */
import { type SoleKey, withKey } from "@quorate/sharding";

export class NextKey {
  #finders: (() => SoleKey)[] = [];

  add(find: () => SoleKey): void {
    this.#finders.push(find);
  }

  clear(): void {
    this.#finders = [];
  }

  take({ hasOneSnapshot }: { readonly hasOneSnapshot: boolean }): SoleKey {
    const finders = this.#finders.splice(0);
    return hasOneSnapshot ? finders.map((find) => find()).reduce(withKey, undefined) : undefined;
  }
}
