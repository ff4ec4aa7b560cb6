/** The names that release 0.2 exported from session/own-sequences.ts. They are methods of `Branch` now. */
import type { Connection } from "../../backend/connection.ts";
import type { Branch } from "../../session/branch.ts";

export const withOwnSequences = (branch: Branch, server: Connection): Connection =>
  branch.withOwnSequences(server);
