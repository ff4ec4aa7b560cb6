/** The names that release 0.2 exported from session/waiting-request.ts. They are methods of `Branch` now. */
import type { Branch } from "../../session/branch.ts";

export const repeatWaiting = (branch: Branch): boolean => branch.repeatWaiting();
