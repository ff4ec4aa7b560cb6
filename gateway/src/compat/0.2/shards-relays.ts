/** The names that release 0.2 exported from shards/relays.ts. */
export { subjectOf } from "../../shards/routing/statements.ts";
export { openParcels, relay, wantsTransaction } from "../../shards/transactions/relays.ts";
