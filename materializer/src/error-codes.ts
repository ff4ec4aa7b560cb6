/** Errors of streams and workflows. */
import { defineErrors } from "@quorate/common";

export const materializerErrors = defineErrors({
  rows_differ: {
    means:
      "A change didn't fit the rows of its target. Somebody else has written there, or the source has lost commits.",
    todo: 'Nothing was applied wrongly. See "quorate workflow show"; cancel the workflow, and start it again.',
  },
  stream_lost: {
    means:
      "The source no longer has the changes that a stream needs: its slot is gone, invalid, or ahead of the target.",
    todo: "The workflow copies again where that is safe. Otherwise complete or cancel it. Raise max_slot_wal_keep_size at the source.",
  },
  tables_differ: {
    means: "A table has other columns, or another key, than its copy. The stream waits.",
    todo: "Make the same change to the copy, and the stream continues. Or cancel the workflow.",
  },
  turn_over: {
    means: "Another process has taken over this workflow, usually after a change of the leader.",
    todo: "Nothing. That process continues.",
  },
});

export const errorTable = materializerErrors.table;
