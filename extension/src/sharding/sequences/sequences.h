/*-------------------------------------------------------------------------
 *
 * sequences.h
 *	  Values of home's sequences on all shards.
 *
 *	sequences.c		Values of home's sequences on the other shards.
 *	sequence_calls.c	Redirect the calls of sequence functions to ours.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_SEQUENCES_H
#define QUORATE_SHARDING_SEQUENCES_H

#include "quorate.h"

#include "nodes/parsenodes.h"

/* sequences.c */
extern void shard_define_blocks(void);
extern Size shard_blocks_size(void);
extern void shard_attach_blocks(void);
extern void shard_reserve_values(Oid sequence, int64 count);

/* sequence_calls.c */
extern void shard_copy_with_blocks(Oid relation, void (*copy) (void *), void *argument);
extern Query *shard_redirect_sequences(Query *query);
extern void shard_redirect_notify(Query *query, const char *text);
extern void shard_note_draws_of(Query *query);

#endif							/* QUORATE_SHARDING_SEQUENCES_H */
