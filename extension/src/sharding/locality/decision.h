/*-------------------------------------------------------------------------
 *
 * decision.h
 *	  Where a function's query may run.
 *
 * It needs no backend headers, so that test/decision_test.c can use it.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_DECISION_H
#define QUORATE_SHARDING_DECISION_H

#include <stdbool.h>

/* Which rows of a sharded table can change a query's result.  A later one outweighs the earlier ones. */
typedef enum Reach
{
	REACH_PINNED,				/* those of values that are known when the query starts */
	REACH_LIMITED,				/* those of a key or an id, but only running the query shows whose they are */
	REACH_ANY,
} Reach;

/* Where the values of a query's pins lead.  All false means to this shard. */
typedef struct Whereabouts
{
	bool		key_is_elsewhere;
	bool		id_is_missing;	/* this shard has no row with it, or a value isn't known yet */
	bool		id_is_gone;		/* its row has been here, but another shard may have got one with the same id */
	bool		id_is_unchecked;	/* the caller didn't want ids to be looked up */
	bool		premise_is_true;	/* as "$1 IS NULL" in "$1 IS NULL OR key = $1", so all rows pass */
} Whereabouts;

/* What a query's conditions say about its sharded tables */
typedef struct Pins
{
	bool		has_sharded_tables;
	Reach		reads;
	bool		inserts_unpinned;
	bool		computes_keys;	/* it compares a key with a computed value, and could run on all shards */
	bool		has_hidden_values;	/* a scan's conditions may not show a pin, so promises.c can't check it */
	bool		uses_links;		/* a pin holds only while rows are on the shard of their parents */
	Whereabouts values;
} Pins;

typedef struct Facts
{
	/* The shard and the session */
	bool		has_all_keys;
	bool		has_calls;

	/* The running code */
	bool		may_read_own_rows;	/* it is declared, or declared code has called it */
	bool		may_insert_own_rows;
	bool		is_watched;		/* promises.c checks its scans */
	bool		is_helper;		/* it is watched, but not declared itself */

	/* The transaction */
	bool		has_shipped_rows;
	bool		row_is_leaving; /* the declared trigger's row is about to go to another shard */
	bool		has_crossing_rows;	/* of a foreign key that is about to become far */
	bool		may_have_parted_rows;
	bool		may_await_cascaded_rows;

	/* The query's tables */
	bool		has_null_keys;
	bool		has_far_keys;
	bool		needs_other_shard;	/* for a single or a reference table */
	bool		relays_in_block;	/* the error of a relayed insert would come too late for an EXCEPTION block */

	/* The ways to other shards */
	bool		has_text;		/* the query can be written down for them */
	bool		is_plain_read;	/* it neither writes nor locks */
	bool		may_try;		/* they may be asked although the query might do without them */
	bool		may_call;
	bool		may_gather;
	bool		is_gathered_anyway; /* by calls/functions.c */
	bool		has_own_snapshot;	/* as each query of a VOLATILE function has */
	bool		must_keep_snapshot; /* its statement has read with it */
	bool		call_has_failed;	/* it was tried, and nothing has happened */
	bool		gathering_has_failed;
} Facts;

typedef enum Need
{
	NEEDS_NOTHING,				/* it is proven to need only this shard's rows */
	NEEDS_TRUST,				/* it may run here because its code is declared */
	NEEDS_OTHERS_PERHAPS,		/* it may be right here, but it is sure to be right with the other shards */
	NEEDS_OTHERS,
} Need;

typedef enum Way
{
	WAY_HERE,
	WAY_GATHER,
	WAY_CALL,
	WAY_REFUSE,
} Way;

typedef enum Reason
{
	/* To run here */
	REASON_PROOF,
	REASON_PROMISE,
	REASON_NO_OTHER_WAY,		/* the guards then refuse what this shard would answer wrongly */

	/* To gather or call */
	REASON_DOUBT,				/* the gateway may decline */
	REASON_NEED,

	/* To refuse */
	REASON_NAMES_NO_KEY,
	REASON_NAMES_OTHER_KEY,
} Reason;

typedef struct Decision
{
	Way			way;
	Reason		reason;
	Need		need;
	Need		need_of_rows;	/* the same for the sharded tables alone */
} Decision;

extern bool shard_trusts_code(const Facts *facts);
extern Decision shard_decide(const Pins *pins, const Facts *facts);

#endif							/* QUORATE_SHARDING_DECISION_H */
