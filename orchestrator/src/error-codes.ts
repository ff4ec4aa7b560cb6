/** Errors of the orchestrator, and of programs that read its configuration. */
import { defineErrors } from "@quorate/common";

export const orchestratorErrors = defineErrors({
  bad_option: {
    means: "An option or argument of the command has a wrong value. Nothing was changed.",
    todo: "Correct it as the message says. The command's --help shows the possible values.",
  },
});

export const errorTable = orchestratorErrors.table;
export type OrchestratorErrorCode = keyof typeof errorTable & string;
