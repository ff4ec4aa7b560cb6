/** The names that release 0.2 exported from imports/crossing.ts. */
export { cross } from "../../imports/crossing.ts";
export { type TypeIds, withTypeIds } from "../../session/type-ids.ts";
