/*-------------------------------------------------------------------------
 *
 * placement.h
 *	  Where a row belongs: on the shard of its key, or with the rows that it refers to.
 *
 *	rows.c			Help the trigger that keeps each row on its shard.
 *	key_paths.c		Find the key of a row that follows its parents.
 *	links.c			Keep a row on the shard of the row that it refers to.
 *	crossing.c		Whether a row may refer to a parent with another key.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_PLACEMENT_H
#define QUORATE_SHARDING_PLACEMENT_H

#include "quorate.h"

#include "commands/trigger.h"

#include "sharding/catalog/catalog.h"

/* rows.c */
extern bool shard_is_guard(const struct Trigger *trigger);
extern void shard_prepare_guards(EState *estate);
extern bool shard_has_guards_condition(const struct Trigger *trigger);

/* key_paths.c */
#define NO_PARENT		(-2)

#define MAX_KEY_STEPS	16

/* The way from a row to its key.  Each step goes by a column to a parent, and the last column is the key. */
typedef struct KeyPath
{
	int			steps;
	AttrNumber	columns[MAX_KEY_STEPS + 1];
	Oid			parents[MAX_KEY_STEPS];
	AttrNumber	referenced[MAX_KEY_STEPS];
} KeyPath;

extern void shard_read_key_path(KeyPath *path, const char *text);
extern int64 shard_hash_by_path(const KeyPath *path, Datum value, Oid type);
extern int64 shard_hash_of_row(Relation table, TupleTableSlot *row);
extern bool shard_has_led_elsewhere(const KeyPath *path, Datum value, Oid type, int64 hash);
extern bool shard_may_find_parents(Oid child);
extern Form_pg_attribute shard_attribute_of(Relation table, AttrNumber number);
extern Oid	shard_unique_index_for(Relation table, AttrNumber column, Datum value, Oid type, ScanKey condition);
extern List *shard_rows_with(Relation table, AttrNumber column, Datum value, Oid type, bool former);
extern bool shard_any_has_other_key(const KeyPath *path, int step, Relation table, List *rows, int64 hash);
/* Has this version of a row been shipped?  Its checks then run where it has arrived. */
extern bool shard_has_left(Relation table, TupleTableSlot *row);

/* links.c */
extern struct TriggerData *shard_link_trigger(FunctionCallInfo fcinfo);
extern bool shard_lacks_parent(Relation table, Oid constraint, TupleTableSlot *row);
extern bool shard_is_parted(Relation table, Oid constraint, TupleTableSlot *row);
extern void shard_check_loaded_link(struct Trigger *trigger);
extern bool shard_check_link(struct TriggerData *trigger, TupleTableSlot *row, bool (*accepts) (struct TriggerData *), struct Reference *missed);
extern bool shard_check_linked_rows(Oid constraint, const char *child_path, const char *parent_path, bool may_cross);
extern FmgrInfo *shard_append_trigger(EState *state, ResultRelInfo *table, Trigger trigger, PGFunction function);
extern void shard_add_immediate_copy(EState *state, ResultRelInfo *table, Trigger copy, PGFunction function);

/* crossing.c */
extern bool shard_may_become_far(void);
extern bool shard_decides_shard(const ForeignKey *key);
extern bool shard_may_have_far_children(Oid constraint);
extern void shard_define_far_keys(void);
extern void shard_announce_far_later(void);
extern void shard_announce_deferred_far(Relation table);

#endif							/* QUORATE_SHARDING_PLACEMENT_H */
