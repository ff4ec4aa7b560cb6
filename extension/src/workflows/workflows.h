/*-------------------------------------------------------------------------
 *
 * workflows.h
 *	  What moves, imports, online changes and materialised tables need.
 *
 *	act_as.c				Lets a superuser read and write a table without trusting its owner.
 *	owners_code.c			In Quorate's own sessions, the function of an ordinary role runs as that role.
 *	run_script.c			Runs what pg_dump has written, without trusting the objects' owners.
 *	locks.c					Advisory locks for the runner of workflows and for gateways.
 *	pace.c					Limits the processor time of a workflow's bulk work, to spare the application.
 *	materialized.c			Takes the query of a materialised table apart.
 *	materialized_guards.c	Those guards of materialised tables that no trigger can be.
 *	shadows.c				The hidden tables that rows are copied into while they move.
 *	held.c					The guards of shadows and held tables, in a database without shards.
 *	exchange.c				Exchange the rows of two tables, by exchanging their files.
 *	changes.c				Reads the changes of columns that a workflow is asked to make.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_WORKFLOWS_H
#define QUORATE_WORKFLOWS_H

#include "quorate.h"

#include "catalog/objectaccess.h"
#include "executor/execdesc.h"

/* What to go back to.  After an error, the abort of the transaction does that. */
typedef struct Acting
{
	Oid			user;			/* InvalidOid: nothing was changed */
	int			context;
	int			guc_level;
} Acting;

/* act_as.c */
extern Acting quorate_begin_acting(Oid role);
extern void quorate_end_acting(Acting acting);
extern void quorate_define_act_as(void);
extern void quorate_install_act_as(void);

/* held.c */
extern void quorate_install_held_guards(void);

/* materialized_guards.c */
extern void quorate_install_materialized_guards(void);

/* owners_code.c */
extern void quorate_install_owners_code(void);

/* pace.c */
extern void quorate_define_pace(void);

/* shadows.c */
extern bool shard_is_shadow(Oid relation);
extern void shard_check_shadow(Oid relation);
extern void shard_check_not_held(Oid relation);
extern void shard_check_moving_object(ObjectAccessType access, Oid catalog, Oid object, void *arg);
extern void shard_check_not_moved(Snapshot snapshot, Oid relation);
extern void shard_check_moved_plan(QueryDesc *query);

#endif							/* QUORATE_WORKFLOWS_H */
