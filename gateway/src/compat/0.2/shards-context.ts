/** The names that release 0.2 exported from shards/context.ts. */
export {
  portalOf,
  type Binding,
  type Context,
  type End,
  type Portal,
  type Work,
} from "../../shards/execution/context.ts";
export type { Prepared } from "../../shards/routing/statements.ts";
