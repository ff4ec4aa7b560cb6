/*-------------------------------------------------------------------------
 *
 * orphans.h
 *	  Linked rows whose parent is missing on this shard.
 *
 *	orphans.c		Check the linked rows that were written while their foreign key was off.
 *	loose_links.c	Keep the planners from relying on a link while its rows may be apart.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_ORPHANS_H
#define QUORATE_SHARDING_ORPHANS_H

#include "quorate.h"

#include "commands/trigger.h"

#include "sharding/catalog/catalog.h"

/* orphans.c */
extern void shard_note_orphan(struct TriggerData *event, TupleTableSlot *row, const struct Reference *reference);
extern List *shard_keys_switched_off(AlterTableStmt *alter, Oid table);
extern void shard_check_switched_on(Oid table, List *were_off);

/* loose_links.c */
extern void shard_watch_links(QueryDesc *query);
extern bool shard_needs_copied_rows(Oid relation);
extern void shard_look_at_written_rows(HTAB *rows);
extern void shard_note_unwatched_links(Relation table);
extern bool shard_may_have_parent_elsewhere(Relation table, struct Trigger *check, TupleTableSlot *row);

#endif							/* QUORATE_SHARDING_ORPHANS_H */
