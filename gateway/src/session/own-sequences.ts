/** currval() and lastval() show a client what it has drawn itself, or nothing. */
import type { Connection } from "../backend/connection.ts";
import type { Branch } from "./branch.ts";

/** What another client has drawn there is forgotten in front of the next message, which needn't wait for that. */
export function withOwnSequences(branch: Branch, server: Connection): Connection {
  if (server.usage.showsOthersDraws) {
    server.discardSequences(() => {
      const { session } = branch;
      if (branch.server === server && (session.gone || session.phase.kind === "draining")) {
        branch.goOn();
      }
    });
  }
  return server;
}
