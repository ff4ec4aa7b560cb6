/** The names that release 0.2 exported from shards/references.ts. */
export { librarySql } from "../../shards/connections/extension-versions.ts";
export {
  OtherShardsNow,
  lockReferences,
  writeComputed,
  writeReferences,
} from "../../shards/execution/references.ts";
