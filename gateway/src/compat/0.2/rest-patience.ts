/** The names that release 0.2 exported from rest/patience.ts. */
export { Cancellation as Patience } from "../../rest/cancellation.ts";
