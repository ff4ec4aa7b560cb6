/** The names that release 0.2 exported from shards/one-key.ts. The gateway no longer keeps a transaction to one key. */
import { type SoleKey, withKey } from "@quorate/sharding";

export { checkSnapshotOn } from "../../shards/transactions/late-snapshots.ts";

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

/** Every key is accepted. */
export function checkOneKey(_transaction: unknown, _key: SoleKey): void {}
