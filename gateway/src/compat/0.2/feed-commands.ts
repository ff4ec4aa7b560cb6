/** The names that release 0.2 exported from feed/commands.ts. */

import type { Handler } from "../../shards/execution/context.ts";

export const replicationHandler =
  (usual: Handler): Handler =>
  (context, bytes, request) =>
    context.feeds.handleReplication(usual, bytes, request);
