/*-------------------------------------------------------------------------
 *
 * numbers.h
 *	  Transaction ids, snapshots and WAL positions that hold for the whole database.
 *
 *	numbers.c		The database's transaction ids, WAL positions, slots and logical messages.
 *	copy_versions.c	The xmin of a reference table's row, for a query away from home.
 *	home_snapshots.c	pg_current_snapshot() away from home, in terms of home's ids.
 *	own_ids.c		The transaction ids that a shard gave to clients before all got home's.
 *	bounds.c		Accept a bound for xmin only if there is evidence that it is this shard's number.
 *	translations.c	What the numbers of home's snapshots stand for as bounds of this shard's xmin.
 *	stored_calls.c	Substitutes in the expressions that have no plan.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_NUMBERS_H
#define QUORATE_SHARDING_NUMBERS_H

#include "quorate.h"

#include "executor/execdesc.h"

/* numbers.c */
extern void shard_define_numbers(void);
extern bool shard_is_fetched_id(uint64 id);
extern bool shard_take_original_check(void);
extern void shard_check_number_call(Oid function, bool is_original);

/* home_snapshots.c */
extern void shard_note_homes_id(uint64 id);
extern Datum shard_homes_snapshot(void);

/* own_ids.c */
typedef struct OwnIds
{
	uint64		below;			/* 0: this shard has never given its own ids to clients */
	bool		is_exact;		/* it has given none of home's ids before that */
} OwnIds;

extern OwnIds shard_own_ids(void);
extern bool shard_gave_own_id(uint64 id);

/* bounds.c */

extern void shard_note_given_snapshot(void);
extern void shard_note_given_id(void);
extern void shard_note_late_id(void);

/* translations.c */
extern TransactionId shard_translation_of(TransactionId number);
extern TransactionId shard_mark_of(TransactionId own);
extern void shard_note_translations(TransactionId mark, TransactionId own, TransactionId xmin, TransactionId xmax);

/* stored_calls.c */
extern bool shard_definition_takes_call(void);
extern void shard_drop_borrowed_defaults(Node *node);
extern void shard_redirect_domain_calls(void);
extern void shard_redirect_stored_calls(QueryDesc *query);
extern PlannedStmt *shard_redirect_utility_calls(PlannedStmt *statement);
extern bool shard_hide_substitutes_from(Node *node);

#endif							/* QUORATE_SHARDING_NUMBERS_H */
