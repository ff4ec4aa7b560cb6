/** The names that release 0.2 exported from session/ready.ts. They are methods of `Branch` now. */
import type { Connection } from "../../backend/connection.ts";
import type { Branch } from "../../session/branch.ts";

export const awaitsReady = (branch: Branch, server: Connection, reads: boolean): boolean =>
  branch.awaitsReady(server, reads);
export const beforeReady = (branch: Branch, _server: Connection, status: number): boolean =>
  branch.beforeReady(status);
export const afterReady = (branch: Branch): void => branch.finishRequest();
export const goOnAfter = (branch: Branch): void => branch.finishAndGoOn();
