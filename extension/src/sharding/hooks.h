/*-------------------------------------------------------------------------
 *
 * hooks.h
 *	  The entries of the sharding code: hooks.c, commit.c and orders.c.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_HOOKS_H
#define QUORATE_SHARDING_HOOKS_H

#include "quorate.h"

/* hooks.c */
extern void shard_install_utility_hook(void);
extern void shard_install_hooks(void);

/* commit.c */
extern void shard_install_callbacks(void);

/* orders.c */
extern void shard_run_order(const char *order);

#endif							/* QUORATE_SHARDING_HOOKS_H */
