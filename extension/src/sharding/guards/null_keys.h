/*-------------------------------------------------------------------------
 *
 * null_keys.h
 *	  Rows whose key is null.  See null_keys.c.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_NULL_KEYS_H
#define QUORATE_SHARDING_NULL_KEYS_H

#include "quorate.h"

#include "utils/relcache.h"

/* See lib/sharding/src/key-hash.ts */
#define NULL_KEY_HASH	0

extern bool shard_has_null_key(void);
extern bool shard_key_may_be_null(Oid table);
extern bool shard_guards_nulls(Relation table);
extern bool shard_nulls_are_elsewhere(Relation table);
extern bool shard_has_other_links(Relation table);

#endif							/* QUORATE_SHARDING_NULL_KEYS_H */
