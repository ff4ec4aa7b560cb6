/** What ties a statement to its shard. With two such things it is on one shard only by chance. */
import type { KeyHash } from "./key-hash.ts";
import type { Group } from "./map.ts";

/** A key, or "place": something that is on one shard, whatever the keys are. Undefined: nothing. False: several. */
export type SoleKey = KeyHash | "place" | undefined | false;

export const withKey = (sole: SoleKey, key: SoleKey): SoleKey =>
  sole === undefined || key === undefined || sole === key ? (sole ?? key) : false;

/** A key means nothing while one shard has all of them. */
export const keyIn = (group: Group, hash: KeyHash): SoleKey => (group.ranges.length > 1 ? hash : "place");
