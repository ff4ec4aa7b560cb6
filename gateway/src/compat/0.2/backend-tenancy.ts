/** The names that release 0.2 exported from backend/tenancy.ts. */
export { ConnectionUsage as Tenancy } from "../../backend/connection-usage.ts";
