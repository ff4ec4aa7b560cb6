/*-------------------------------------------------------------------------
 *
 * state.h
 *	  How long the variables of the sharding code last.
 *
 *	overrides.c	Give a variable another value while one of PostgreSQL's hooks runs.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_STATE_H
#define QUORATE_SHARDING_STATE_H

#include "quorate.h"

/* overrides.c */
#define OVERRIDE_MAX_BYTES	32

/* For the stages that hooks.c calls.  The old value comes back at the latest when the hook ends, also by an error. */
#define override_variable(variable, value) \
	do { \
		StaticAssertStmt(sizeof(variable) <= OVERRIDE_MAX_BYTES, "the variable is too large"); \
		shard_save_variable(&(variable), sizeof(variable)); \
		(variable) = (value); \
	} while (0)

/* Ends the latest override early.  It must be that of this variable. */
#define restore_variable(variable)	shard_restore_variable(&(variable))

extern void shard_save_variable(void *variable, size_t size);
extern void shard_restore_variable(void *variable);
extern int	shard_count_overrides(void);
extern void shard_undo_overrides(int remaining);

#endif							/* QUORATE_SHARDING_STATE_H */
