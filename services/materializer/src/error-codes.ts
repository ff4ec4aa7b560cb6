/** Errors of streams and workflows. */
import { defineErrors } from "@quorate/common";

export const materializerErrors = defineErrors({
  held_up: {
    means: "Transactions that stay open keep a workflow from getting a lock. The message names them.",
    todo: "End them, or let a switch do that with --cancel-after.",
  },
  import_blocked: {
    means: "Something on the old server or in this cluster would make the import fail.",
    todo: 'Run "quorate import check". It says how to fix each finding.',
  },
  materialize_refused: {
    means: "This query can't be materialized, or something prevents that at the moment. Nothing was created.",
    todo: "Do what the message says. docs/workflows.md lists the queries that work.",
  },
  move_refused: {
    means:
      "These tables can't be moved as you have asked, or something prevents that at the moment. Nothing was moved.",
  },
  old_server_away: {
    means:
      "An import can't stop writes on the old server, or remove its slots and triggers there, because that server doesn't answer.",
    todo: "The workflow tries again. If the server is gone for good, add --force.",
  },
  pause_too_long: {
    means:
      "A switch would have paused the application for too long, and was undone. The application uses the same copy of the data as before.",
    todo: "Try again. --cancel-after ends old transactions, and --max-pause allows a longer pause.",
  },
  rows_differ: {
    means:
      "A replicated change doesn't match the rows in the target. Somebody else has written there, or the source has lost commits.",
    todo: 'Nothing was applied wrongly. See "quorate workflow show"; cancel the workflow, and start it again.',
  },
  side_kept: {
    means:
      "After a switch, the side that doesn't serve would have to be copied again. It is kept instead, because a comparison has found differences, so it may have the only copy of some rows.",
    todo: "Save the rows that you need, as docs/workflows.md shows. Then complete the workflow with --force, or cancel it if it was reversed.",
  },
  sides_disagree: {
    means:
      "A switch was refused, because the source and the target differ. The application uses the same copy of the data as before.",
  },
  slot_not_copied: {
    means:
      "A switch was refused, because a change of the leader would lose the replication slot that is needed to reverse the switch.",
    todo: "Read the followers' logs with \"quorate logs\". Stop the node that can't copy slots, and try again.",
  },
  stream_lost: {
    means:
      "The source no longer has the changes that a workflow needs, because its replication slot is gone, invalid, or ahead of the target.",
    todo: "The workflow copies again where that is safe. Otherwise complete or cancel it. Raise max_slot_wal_keep_size at the source.",
  },
  slot_overrun: {
    means:
      "Three attempts in a row to copy the data have failed, because their replication slot kept too much WAL and was invalidated.",
    todo: "Raise max_slot_wal_keep_size at the source.",
  },
  tables_differ: {
    means: "A table has other columns, or another key, than its copy. Replication to the copy is paused.",
    todo: "Make the same change to the copy, and replication continues. Or cancel the workflow.",
  },
  turn_over: {
    means: "Another process has taken over this workflow, usually after a change of the leader.",
    todo: "Nothing. That process continues.",
  },
});

export const errorTable = materializerErrors.table;
