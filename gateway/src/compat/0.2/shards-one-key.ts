/** The names that release 0.2 exported from shards/one-key.ts. The gateway no longer keeps a transaction to one key. */
import type { SoleKey } from "@quorate/sharding";

export { checkSnapshotOn } from "../../shards/transactions/late-snapshots.ts";
export { NextKey } from "../../shards/transactions/next-key.ts";

/** Every key is accepted. */
export function checkOneKey(_transaction: unknown, _key: SoleKey): void {}
