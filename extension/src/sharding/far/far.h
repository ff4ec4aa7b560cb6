/*-------------------------------------------------------------------------
 *
 * far.h
 *	  Foreign keys whose rows may be on different shards.
 *
 * PostgreSQL enforces a far key with this shard's rows, as it does any other.  What
 * that leaves open is queued, and the gateway has it done on the other shards, at the
 * latest when the statement ends (gateway/src/shards/transactions/far-keys.ts).
 *
 *	far_keys.c	The statements of a far foreign key, and its declaration.
 *	watch.c		Queue what PostgreSQL's queries for foreign keys leave open.
 *	children.c	Decide whether a child's parent may be on another shard.
 *	older_children.c	Let a procedure commit if a NOT VALID key has no children of its parent elsewhere.
 *	queue.c		Keep that work until the gateway takes it.
 *	moment.c	Have it done at PostgreSQL's moment, if something can tell.
 *	steps.c		Do this shard's part of the work.
 *
 * docs/internals/decisions.md#0065-far-foreign-keys has the reasons.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_FAR_H
#define QUORATE_SHARDING_FAR_H

#include "commands/trigger.h"
#include "executor/execdesc.h"

#include "sharding/catalog/catalog.h"
#include "sharding/triggers/triggers.h"

/* What is to be done for some values of a foreign key.  The gateway knows these letters. */
typedef enum Duty
{
	DUTY_NEW_CHILD = 'c',		/* these two have the values of children */
	DUTY_VALIDATE = 'v',
	DUTY_NO_ACTION = 'n',		/* the others have those of parents that are gone */
	DUTY_RESTRICT = 'r',
	DUTY_ON_DELETE = 'd',
	DUTY_ON_UPDATE = 'u',		/* for CASCADE, the new values come first */
	DUTY_FIRST_TRIGGERS = 'a',	/* these three are batches of triggers/waiting.c: for a statement's own rows, */
	DUTY_LATER_TRIGGERS = 't',	/* for those of its cascades, */
	DUTY_TRIGGERS_OF_COPIES = 'e',	/* and for the rows of reference tables, which all shards have */
} Duty;

static inline bool
is_of_children(Duty duty)
{
	return duty == DUTY_NEW_CHILD || duty == DUTY_VALIDATE;
}

static inline bool
is_action(Duty duty)
{
	return duty == DUTY_ON_DELETE || duty == DUTY_ON_UPDATE;
}

/* far_keys.c */
extern bool shard_has_all_rows(Oid table);
extern int	shard_count_values(const ForeignKey *key, Duty duty);
extern Oid	shard_type_of_value(const ForeignKey *key, Duty duty, int position);
extern char *shard_action_sql(const ForeignKey *key, Duty duty);

/* watch.c */
extern const RI_Hooks shard_foreign_key_hooks;

extern bool shard_may_join_new_rows(void);
extern uint64 shard_begin_far_keys(QueryDesc *query);
extern uint64 shard_begin_far_keys_of_batch(bool may_join_new_rows);
extern void shard_settle_far_keys(QueryDesc *query, uint64 first, bool has_later_levels);

/* children.c */
extern bool shard_may_cross(TriggerData *event);
extern void shard_expect_crossing(TriggerData *event);
extern bool shard_must_await_turn(TriggerData *event, Trigger *check);
extern bool shard_excuse_lookup(Oid constraint, Relation table, TupleTableSlot *row, bool found);
extern uint64 shard_queue_row(Oid constraint, Duty duty, TupleTableSlot *row);
extern void shard_queue_child(Oid constraint, TupleTableSlot *row);

/* older_children.c */
extern bool shard_lacks_older_children(const ForeignKey *key, const Datum *values);

/* queue.c */
extern uint64 shard_announce_far_batch(Duty duty, const char *details);
extern uint64 shard_queue_far(const ForeignKey *key, Duty duty, const Datum *values, const char *nulls);
extern void shard_queue_crossing(Oid constraint);
extern bool shard_has_crossing(void);
extern uint64 shard_begin_far_scope(void);
extern bool shard_has_far_work_since(uint64 first);
extern void shard_settle_far_since(uint64 first, bool has_later_levels);
extern char *shard_take_far_batch(uint64 number);
extern void shard_require_far_work_done(void);

/* moment.c */
struct TriggerLevel;

extern void shard_note_due(const ForeignKey *key, Duty duty, uint64 batch);
extern void shard_settle_due(struct TriggerLevel *level);
extern void shard_settle_before_code(struct TriggerLevel *level);
extern void shard_settle_before_action(const ForeignKey *key, Duty duty);
extern void shard_settle_if_urgent(void);

/* steps.c */
extern CommandId shard_start_of_far_action(void);
extern Oid	shard_parent_of_far_action(void);
extern bool shard_is_far_action(QueryDesc *query);
extern int	shard_depth_of_waiting_action(QueryDesc *query);
extern void shard_watch_far_action(QueryDesc *query);
extern void shard_end_far_action(QueryDesc *query);

#endif							/* QUORATE_SHARDING_FAR_H */
