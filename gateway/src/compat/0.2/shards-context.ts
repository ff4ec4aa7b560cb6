/** The names that release 0.2 exported from shards/context.ts. */
export {
  type Binding,
  type Context,
  type End,
  type Portal,
  portalOf,
  type Work,
} from "../../shards/execution/context.ts";
export type { Prepared } from "../../shards/routing/statements.ts";
