/*-------------------------------------------------------------------------
 *
 * session.h
 *	  What a gateway and a shard tell each other besides statements.
 *
 *	settings.c	What a gateway tells a shard.
 *	session.c	Help a gateway to keep one session on all shards.
 *	errands.c	Tell a gateway what only a shard can see of a statement.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_SESSION_H
#define QUORATE_SHARDING_SESSION_H

#include "quorate.h"

#include "nodes/parsenodes.h"

/* See ask() in gateway/src/shards/shard-session.ts */
#define OWN_QUESTION		"/* gateway */"

/* "quorate.nested": who may read sharded tables */
typedef enum Nested
{
	NESTED_ALLOW,				/* the client's statement and its functions */
	NESTED_DECLARED,			/* the statement, and declared functions */
	NESTED_REFUSE,				/* only the statement */
	NESTED_NONE,				/* neither */
	NESTED_SAME,				/* neither, but functions may write reference tables */
} Nested;

/* "quorate.snapshot" */
typedef enum ShardSnapshot
{
	SHARD_SNAPSHOT_SHARED,
	SHARD_SNAPSHOT_LOCAL,
	SHARD_SNAPSHOT_ALWAYS,
	SHARD_SNAPSHOT_STRICT,
} ShardSnapshot;

/* settings.c */
extern char *shard_gateway_map;
extern int	shard_nested;
extern bool shard_everywhere;
extern int	shard_snapshot;
extern char *shard_stamp_order;
extern int	shard_next_oid;
extern int	shard_block_timeout_ms;
extern bool shard_in_top_level_set;
extern char *shard_gateway_key_hash;
extern bool shard_has_shown_key;
extern void shard_define_settings(void);
extern bool shard_is_gateways_session(void);
extern bool shard_is_spread(void);
extern void shard_set_branch(const char *name);
extern char *shard_branch_of(int pid);
extern void shard_set_now(int64 unix_us);
extern void shard_check_branch(TransactionStmt *statement);
extern Size shard_branches_size(void);
extern void shard_attach_branches(void);

/* session.c */
extern void shard_tell_gateway(const char *what);
extern void shard_note_set_config(void);
extern void shard_note_nested_utility(Node *statement, bool is_temporary);

/* errands.c */
extern void shard_report(const char *text);
extern bool shard_takes_errands(void);
extern void shard_add_lock_errand(const char *table, const char *condition, const char *clause);
extern void shard_add_constraints_errand(ConstraintsSetStmt *statement);
extern void shard_send_errands(const char *text);
extern void shard_report_triggers(Oid relation, int events, List **told);

#endif							/* QUORATE_SHARDING_SESSION_H */
