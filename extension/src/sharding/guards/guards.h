/*-------------------------------------------------------------------------
 *
 * guards.h
 *	  The checks that every plan, COPY, function and trigger must pass.
 *
 * They ask all features.  A guard that protects one feature is in that feature's folder.
 *
 *	guards.c		Refuse statements whose answer would be wrong on this shard.
 *	trigger_calls.c	What happens around each call of a trigger's function, in order.
 *	copied_rows.c	Show each row of a COPY to the features that need it.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_GUARDS_H
#define QUORATE_SHARDING_GUARDS_H

#include "quorate.h"

#include "catalog/objectaccess.h"
#include "executor/execdesc.h"
#include "nodes/parsenodes.h"

/* guards.c */
extern void shard_check_inlined_functions(Query *query, const char *text);
extern void shard_check_plan(QueryDesc *query, int eflags);
extern Oid	shard_check_copy(CopyStmt *copy, const char *text);
extern void shard_check_own_table(Oid relation);
extern void shard_check_trusted(Oid function);
extern void shard_note_access(ObjectAccessType access, Oid catalog, Oid object, int part, void *arg);

/* trigger_calls.c */
extern void shard_watch_trigger(FmgrHookEventType event, FmgrInfo *function);

/* copied_rows.c */
extern bool shard_has_fired_in_earlier_copy(struct TriggerData *event);
extern void shard_watch_copy(Oid table, PlannedStmt **statement, const char *text, void (*run) (void *), void *argument);

#endif							/* QUORATE_SHARDING_GUARDS_H */
