/** The names that release 0.2 exported from session/ran.ts. They are methods of `Branch` now. */
import type { Branch } from "../../session/branch.ts";

export const ran = (branch: Branch, ...what: Parameters<Branch["ran"]>): void => branch.ran(...what);
