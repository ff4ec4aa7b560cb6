/** The errors of the orchestrator, for docs/errors.md. */
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";

export { orchestratorErrors };
export const errorTable = orchestratorErrors.table;
