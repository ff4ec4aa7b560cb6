/** Places in a source's log. */
export { formatLsn, type Lsn, parseLsn } from "@quorate/sharding/feed/index.ts";
