/** The names that release 0.2 exported from shards/references.ts. */
export { librarySql } from "../../shards/connections/extension-versions.ts";
export { lockReferences, writeComputed, writeReferences } from "../../shards/execution/references.ts";
export { OtherShardsNow } from "../../shards/transactions/failure-causes.ts";
