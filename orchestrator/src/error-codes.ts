/** The errors of the orchestrator, for docs/errors.md. */
import { orchestratorErrors } from "@quorate/config/internal/option-errors.ts";

export { orchestratorErrors };
export const errorTable = orchestratorErrors.table;
export type OrchestratorErrorCode = keyof typeof errorTable & string;
