/** The names that release 0.2 exported from shards/map-reading.ts. */
export { knowsChangesSql } from "../../shards/connections/extension-versions.ts";
export { askMap, mapOfText, textOfMap } from "../../shards/routing/map-reading.ts";
