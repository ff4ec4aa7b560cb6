/*-------------------------------------------------------------------------
 *
 * triggers.h
 *	  Fire triggers as one server does, although their statement is on several shards.
 *
 * PostgreSQL fires the AFTER triggers of a statement in levels: first those of its own rows,
 * then those of the rows that their cascades have changed, and so on.  A shard by itself
 * would go through all levels before another shard has written its first row.  So where
 * something can tell, the triggers wait, and the gateway has them fired level by level.
 *
 *	reach.c		Find out whether anything can tell in which order a write's triggers fire.
 *	parts.c		Recognize a part of a write, and give all parts one command.
 *	waiting.c	Keep AFTER triggers until the gateway has them fired.
 *	transitions.c	Join what several steps of one statement have done to a table.
 *	holders.c	Get a shard's transition tables for a row trigger that fires only on other shards.
 *	references.c	Let the waiting triggers of a reference table fire on all its copies in step.
 *
 * docs/internals/decisions.md#0071-triggers-wait has the reasons.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_TRIGGERS_H
#define QUORATE_SHARDING_TRIGGERS_H

#include "quorate.h"

#include "commands/trigger.h"
#include "executor/execdesc.h"

/* What a write may set off, directly or by the actions of foreign keys */
typedef struct TriggerReach
{
	bool		has_user_code;
	bool		fires_before;	/* the written table itself has a user's BEFORE trigger */
	bool		fires_after;	/* it has a user's AFTER trigger, or a foreign key to itself */
	bool		has_second_path;	/* an action and another foreign key lead to one table */
	bool		has_stable_trigger; /* it reads with the snapshot of the write */
	bool		has_unvalidated_key;	/* a foreign key that is NOT VALID refers to one of its tables */
	bool		has_later_transition;	/* an action may fill the transition tables of a trigger */
	bool		cannot_wait;	/* a foreign table has a trigger, whose rows can't be fetched again */
	List	   *tables;			/* those that it may write */
} TriggerReach;

/* What a shard gets of a write on several shards */
typedef struct WritePart
{
	bool		is_marked;		/* the gateway will have its AFTER triggers fired when all parts are written */
	uint64		statement;		/* 0 unless that has other writes, for which they wait too */
	uint64		write;			/* these two are 0 unless the rows come in runs */
	int64		run;
} WritePart;

/* What the STABLE triggers of a statement read with.  It is empty if the statement can fire none. */
typedef struct StatementStart
{
	Snapshot	snapshot;
	List	   *tables;			/* those that it may have written since */
} StatementStart;

typedef struct Transition Transition;

/* What decides when an event of a reference table fires */
typedef struct CopiedEvent
{
	int			place;			/* in the order in which this shard has queued them */
	int			group;			/* only neighbours with the same one may change places */
	Oid			table;
	char	   *row;			/* the same text on all shards, or NULL */
	bool		looks;			/* for the children of a parent */
	bool		is_visible;		/* something can tell when it does that on each shard */
	bool		is_once;		/* only the last shard fires it */
	bool		is_declared;	/* a user's trigger that all shards fire */
	int64		turn;
} CopiedEvent;

/* AFTER triggers that are firing here: those of a query, or a batch that has waited */
typedef struct TriggerLevel
{
	EState	   *state;
	int			depth;			/* as pg_trigger_depth() gives it in them */
	uint64		number;
	Oid			user;
	int			security;
	ErrorContextCallback *callers;
	uint64		first_batch;	/* see far/queue.c */

	/* waiting.c */
	bool		is_waiting;		/* the triggers that PostgreSQL has queued must wait */
	bool		fires_own;		/* except those of the query's own rows */
	bool		is_of_action;
	bool		is_past_rows;	/* a statement trigger has come */
	WritePart	part;
	int			place;			/* among the writes of its statement, see shard_writes_around().  0: it is the only one. */
	Oid			copied;			/* the table of a COPY, or InvalidOid */
	int			partitions;		/* those of it that have stand-ins */
	List	   *other_tables;	/* those that its statement writes besides this query */
	List	   *acted_on;		/* the tables that its actions have written here */
	StatementStart *start;		/* of the batch that is firing, or NULL */
	struct WaitingBatch *batch;
	struct WaitingBatch *batch_of_copies;

	/* far/moment.c */
	const char *duties;			/* those that are done at PostgreSQL's moment.  NULL: undecided. */
	struct Due *due;
} TriggerLevel;

/* reach.c */
extern TriggerReach shard_reach_of_tables(List *tables);
extern TriggerReach shard_reach_of(PlannedStmt *plan);
extern TriggerReach shard_reach_of_copy(Oid table);
extern List *shard_tables_changed_by(EState *writer);
extern bool shard_may_reach_unvalidated_key(EState *writer);
extern bool shard_may_fill_transition_elsewhere(EState *writer);
extern bool shard_can_tell_order_of_action(const Trigger *trigger);

/* parts.c */
extern bool shard_can_keep_triggers(void);
extern WritePart shard_part_in(const char *text);
extern void shard_continue_command(QueryDesc *query);
extern bool shard_part_must_wait(QueryDesc *query);
extern bool shard_part_has_any_order(QueryDesc *query);
extern bool shard_continues_copy(const char *text);
extern bool shard_copy_must_wait(Oid table, const char *text);

/* transitions.c */
extern Transition *shard_keep_transition(TriggerData *event, TriggerLevel *level, bool is_of_action);
extern void shard_fill_transition(Transition *own, TriggerData *event, TriggerLevel *level);
extern bool shard_use_transition(Transition *own, uint64 kept_by, bool needs_joined_rows, TriggerData *event);
extern void shard_release_transition(Transition *own);
extern const char *shard_transition_to_join(Transition *own, bool fires);
extern bool shard_fires_with_transition(Transition *own, bool is_last);
extern bool shard_is_transition_apart(Transition *own);
extern char *shard_take_transition(const char *name, int limit);
extern void shard_join_transition(const char *name, const char *rows);

/* holders.c */
extern bool shard_is_holder(TriggerData *event);
extern bool shard_add_holders(EState *writer, ResultRelInfo *table);
extern void shard_queue_holders(QueryDesc *query);

/* references.c */
extern List *shard_add_event_of_copies(List *events, TriggerData *event, bool has_order, MemoryContext memory);
extern void shard_order_events_of_copies(List *events);
extern bool shard_copies_keep_turns(Relation table);
extern bool shard_enter_trigger_of_copies(const Trigger *trigger);

/* waiting.c */
extern void shard_begin_level(QueryDesc *query, uint64 first_batch);
extern bool shard_end_level(void);
extern TriggerLevel *shard_begin_level_of_copy(Oid table, const char *text);
extern bool shard_keep_trigger_of_empty_copy(TriggerData *event);
extern void shard_let_copied_row_wait(TriggerLevel *own, EState *state);
extern TriggerLevel *shard_own_level(void);
extern void shard_let_later_levels_wait(List *tables);
extern void shard_note_action(QueryDesc *query);
extern char *shard_fire_waiting(const char *turn, const char *checks);
extern void shard_require_triggers_fired(void);

#endif							/* QUORATE_SHARDING_TRIGGERS_H */
