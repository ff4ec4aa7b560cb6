/*-------------------------------------------------------------------------
 *
 * statistics.h
 *	  Statistics and sizes that describe all shards.
 *
 *	statistics.c	PostgreSQL's statistics views describe all shards.
 *	statistics_rows.c	The rows of all shards in pg_stat_activity, pg_locks, pg_stat_progress_* and pg_stat_statements.
 *	sizes.c			The size of a table or a database on all shards.
 *	load.c			Sample the keys that cause the load on this shard.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_STATISTICS_H
#define QUORATE_SHARDING_STATISTICS_H

#include "quorate.h"

#include "executor/execdesc.h"
#include "nodes/parsenodes.h"

/* statistics.c */
extern void shard_define_statistics(void);
extern void shard_redirect_statistics(Query *query);
extern bool shard_wants_all_statistics(void);
extern void shard_send_text(StringInfo into, const char *text);
extern StringInfo shard_begin_statistics_question(char kind);
extern List *shard_ask_for_statistics(StringInfo question, bool is_action);
extern int	shard_pid_for_others(int shard, int pid);
extern bool shard_is_others_pid(int number);
extern int	shard_own_pid_in(int shard, int number);
extern void shard_refuse_statistics_call(void);

/* statistics_rows.c */
extern Oid	shard_statements_function(const char *name);
extern bool shard_is_statements_function(Oid function, const char *name);
extern bool shard_gives_statistics_rows(Oid function);
extern void shard_answer_statistics_rows(int shard, StringInfo question, StringInfo answer);

/* sizes.c */
extern void shard_redirect_sizes(Query *query);

/* load.c */
extern struct Sample *shard_sample;	/* of the running statement, while somebody watches */
extern void shard_note_key(Datum key, Oid type);
extern Size shard_samples_size(void);
extern void shard_attach_samples(void);
extern bool shard_begin_sample(void);
extern void shard_add_to_sample(QueryDesc *query, bool is_outermost);

#endif							/* QUORATE_SHARDING_STATISTICS_H */
