/** The names that release 0.2 exported from feed/slot-calls.ts. */

import type { Parameter } from "@quorate/sharding";
import type { End } from "../../shards/execution/context.ts";
import type { Reply } from "../../shards/execution/reply.ts";

export const withFeeds = (
  { context, work }: Reply,
  parameters: readonly Parameter[],
  run: () => Promise<End>,
): Promise<End> => context.feeds.runSlotCall(work.statement, parameters, run);
