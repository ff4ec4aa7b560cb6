/** Errors in the files that describe a cluster. */
import { defineErrors } from "@quorate/common";

export const configErrors = defineErrors({
  bad_config: {
    means:
      "There is a mistake in sidecar.json or cluster.json, or in something on the machine that they refer to. Nothing was started or changed.",
  },
});

export const errorTable = configErrors.table;
