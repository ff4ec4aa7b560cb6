/*-------------------------------------------------------------------------
 *
 * choice.h
 *	  Choose where a function's query runs, and start it there.
 *
 *	choice.c		Choose where a function's query runs.
 *	queries.c		Turn a query into a call, and the call's answer into the query's result.
 *	effects.c		Find out what a called statement does besides returning rows.
 *	delay.c			Make a relayed insert a call if the triggers of its table could notice the delay.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_CHOICE_H
#define QUORATE_SHARDING_CHOICE_H

#include "quorate.h"

#include "sharding/calls/calls.h"

/* choice.c */
/* How many rows the function will read.  As for ExecutorRun(), 0 means all. */
#define WANTED_UNKNOWN	PG_UINT64_MAX

typedef struct Choice
{
	bool		is_started;		/* as a call, or gathered */
	RangeTblEntry *notes;		/* NULL: there was nothing to choose */
	bool		is_refused;
	int			reason;			/* a Reason of locality/decision.h */
} Choice;

extern void shard_keep_unrewritten(Query *query, const char *text);
extern RangeTblEntry *shard_notes_for_choice(Query *query, const char *text);
extern Choice shard_choose_place(QueryDesc *query, int eflags, StartPlan start, uint64 wanted);
extern void shard_watch_choice(QueryDesc *query, Choice choice);
extern void shard_forget_postponed_call(void);
extern void shard_start_postponed_call(QueryDesc *query, uint64 count, void (*start) (QueryDesc *, int, uint64));

/* delay.c */
extern bool shard_insert_at_once(RTEPermissionInfo *target, StringInfo parcel, bool needs_count, uint64 *count);

/* queries.c */
extern bool shard_start_called(QueryDesc *query, int eflags, Query *source, bool is_optional, bool is_lazy);
extern void shard_expect_fetch(QueryDesc *query, uint64 count);
extern bool shard_start_placeholder(QueryDesc *query, int eflags, Query *source);

/* effects.c */
extern Effect shard_effect_of(Query *query);

#endif							/* QUORATE_SHARDING_CHOICE_H */
