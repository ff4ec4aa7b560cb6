/*-------------------------------------------------------------------------
 *
 * triggers.h
 *	  Fire triggers as one server does, although their statement is on several shards.
 *
 *	depth.c		Run code at the trigger depth that it would have on one server.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_TRIGGERS_H
#define QUORATE_SHARDING_TRIGGERS_H

#include "quorate.h"

#include "commands/trigger.h"
#include "executor/execdesc.h"

/* depth.c */
extern int	shard_trigger_depth(void);
extern void shard_run_at_depth(int depth, void (*run) (void *), void *argument);

#endif							/* QUORATE_SHARDING_TRIGGERS_H */
