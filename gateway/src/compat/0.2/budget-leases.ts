/** The names that release 0.2 exported from budget/leases.ts. */
export { isDue, Leases, type LeasesOptions, withHeadroom as wishFor } from "../../budget/leases.ts";
