/** The error for a wrong option. The orchestrator had it first, so docs/errors.md lists it under that name. */
import { defineErrors } from "@quorate/common";

export const orchestratorErrors = defineErrors({
  bad_option: {
    means: "An option or argument of the command has a wrong value. Nothing was changed.",
  },
});
