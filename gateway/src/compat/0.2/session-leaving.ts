/** The names that release 0.2 exported from session/leaving.ts. They are methods of `Branch` now. */
import type { Connection } from "../../backend/connection.ts";
import type { Branch } from "../../session/branch.ts";

export { hasTempBuffers } from "../../session/branch.ts";

export const dropUnfinished = (branch: Branch, server: Connection): boolean => branch.dropUnfinished(server);
export const leave = (branch: Branch): void => branch.leave();
