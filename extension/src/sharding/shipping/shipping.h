/*-------------------------------------------------------------------------
 *
 * shipping.h
 *	  Move a row to the shard of its new key, with the rows that follow it.
 *
 * A statement writes its rows where it runs, whatever keys they get.  Before its
 * AFTER triggers fire, each row with a new key is "shipped": it is deleted here and
 * inserted where it belongs, without the user's triggers.
 *
 *	watch.c			Notice the rows that get another key, and choose when to ship them.
 *	departure.c		Delete rows and their followers, and pack them for their shards.
 *	children.c		Find and lock the rows that refer to departing rows.
 *	outbox.c		Send the packed rows, and ask other shards for parents.
 *	arrival.c		Insert the packed rows, and check their constraints and policies.
 *	carried.c		Remember the rows that have only moved along with their parents.
 *	parted.c		Let a linked row and its parent get their new key one after the other.
 *
 * docs/internals/decisions.md#0054-keys-change has the reasons.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_SHIPPING_H
#define QUORATE_SHARDING_SHIPPING_H

#include "quorate.h"

#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "executor/execdesc.h"
#include "lib/stringinfo.h"
#include "nodes/parsenodes.h"

#include "sharding/catalog/catalog.h"

/*
 * For code outside of this folder
 */

/*
 * Ships the latest version of a row that this transaction has written, and its followers.
 * Call it in an AFTER trigger.  The row goes to the shard of its key or of its parent,
 * which may be this one.  Returns false, and changes nothing, if that is another shard
 * and can't be reached from this statement, or if no shard has the parent.
 */
extern bool shard_ship_row(Relation table, ItemPointer row);

/* Ships the rows of these tables that a running statement has given keys of other shards.  Returns whether there were any. */
extern bool shard_ship_early(List *tables, Snapshot snapshot);

/* Makes this started write fail if it gives a row the key of another shard. */
extern void shard_require_rows_to_stay(EState *state);

/* Is a BEFORE trigger running for a row that is about to leave? */
extern bool shard_is_row_leaving(void);

/* May they have left the rows that they are linked to on another shard? */
extern bool shard_may_have_parted_rows(void);

/* Can the running statement send rows to another shard? */
extern bool shard_can_ship(void);

extern void shard_watch_new_keys(EState *state);
extern void shard_pack_changed_rows(QueryDesc *query);
extern void shard_check_chosen_key(TriggerData *event, HeapTuple result);
extern bool shard_ship_before_trigger(TriggerData *event);
extern void shard_receive_rows(const char *source, int offset, int length, const char *deleted_at, const char *base64);

/*
 * For the files of this folder
 */

/* The flags of a packed row */
#define ROW_IS_NEW				1	/* the statement has inserted it, so all of its foreign keys are due */
#define ROW_OWES_INSERT_POLICY	2
#define ROW_OWES_UPDATE_POLICY	4
#define ROW_IS_OLD				8	/* the changed columns are those since an earlier transaction */
#define ROW_OWES_POLICY			(ROW_OWES_INSERT_POLICY | ROW_OWES_UPDATE_POLICY)

/* A row that may have got another key */
typedef struct ChangedRow
{
	ItemPointerData place;
	ItemPointerData old;		/* the version before the update.  Invalid if that is unknown. */
	const Trigger *follower;	/* the trigger that has noticed a new parent, or NULL */
	uint8		flags;
} ChangedRow;

/* The rows of one table that a statement has changed */
typedef struct ChangedRows
{
	Relation	table;
	List	   *rows;
	RTEPermissionInfo *target;	/* the table whose policies apply to rows that owe them */
} ChangedRows;

/* departure.c */
extern void shard_pack_rows(List *changes);
extern TupleDesc shard_stored_columns(Relation table, AttrNumber **numbers);
extern bool shard_fetch_latest(Relation table, ItemPointerData place, TupleTableSlot *row);

/* children.c */
extern List *shard_take_children(Relation parent, List *parents, Relation child, Referrer *referrer);

/* outbox.c */
extern char *shard_of_hash(int64 hash);
extern List *shard_find_parents_elsewhere(Relation child, List *values);
extern StringInfo shard_shipment_for(const char *shard, Relation table);
extern void shard_check_shipment_size(StringInfo shipment);
extern void shard_add_linked_rows(List *rows);
extern void shard_look_at_linked_rows(void);
extern void shard_note_packing_write(QueryDesc *write);
extern void shard_send_outbox(void);
extern void shard_require_outbox_sent(void);
extern void shard_require_outbox_sent_in(SubTransactionId ending);
extern void shard_undo_outbox(SubTransactionId ending);

/* arrival.c */
extern List *shard_insert_shipment(StringInfo shipment, EState *state);
extern void shard_free_arrival_state(EState *state);

/* carried.c */
extern void shard_note_carried(Relation table, TupleTableSlot *row);
extern bool shard_is_carried(Relation table, TupleTableSlot *row);
extern bool shard_is_needless_check(TriggerData *event);

/* parted.c */

/* Queues the search for the parent of this row on the other shards (far/children.c). */
typedef void (*QueueChild) (Oid constraint, TupleTableSlot *row);

extern void *shard_linked_row(Relation table, Oid constraint, ItemPointer place);
extern void *shard_copy_linked_row(void *row);
extern void shard_remember_parted_rows(List *rows);
extern bool shard_names_parted_parent(Relation table, Oid constraint, TupleTableSlot *row);
extern void shard_check_parted_rows(QueueChild queue);
extern void shard_queue_parted_rows(QueueChild queue);
extern bool shard_is_told_of_parted_rows(void);

#endif							/* QUORATE_SHARDING_SHIPPING_H */
