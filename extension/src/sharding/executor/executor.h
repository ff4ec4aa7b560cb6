/*-------------------------------------------------------------------------
 *
 * executor.h
 *	  Run the per-shard pieces of a statement, and then its remainder (the "rest") over their rows.
 *
 *	pieces.c		Run a statement's pieces for a gateway.
 *	locks.c			Lock the first rows of all shards, for FOR UPDATE with LIMIT.
 *	changed_rows.c	A cursor with FOR UPDATE skips the rows that its own transaction has changed.
 *	new_rows.c		Select this shard's rows when all shards get all rows of an INSERT.
 *	staged.c		Keep the rows of pieces, and run the rest of a statement over them.
 *	rows.c			Encode and decode the rows that are sent from one shard to another.
 *	functions.c		A function's SELECT that needs the rows of all shards.
 *	sequences.c		Values of home's sequences on the other shards.
 *	numbers.c		The database's transaction ids, WAL positions, slots and logical messages.
 *	copy_versions.c	The xmin of a reference table's row, for a query away from home.
 *	home_snapshots.c	pg_current_snapshot() away from home, in terms of home's ids.
 *	own_ids.c		Let home's counter pass the transaction ids that another shard has given.
 *	sizes.c			The size of a table or a database on all shards.
 *	statistics.c	PostgreSQL's statistics views describe all shards.
 *	statistics_rows.c	The same for the views that have a row for each process, lock or statement.
 *	load.c			Sample the keys that cause the load on this shard.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_EXECUTOR_H
#define QUORATE_SHARDING_EXECUTOR_H

#include "quorate.h"

#include "commands/explain.h"

#include "sharding/guards/guards.h"
#include "sharding/planner/planner.h"
#include "sharding/session/session.h"
#include "sharding/transaction/transaction.h"

/* A gateway adds this to a statement whose shards run their pieces one after the other, see pieces.c. */
#define TURNS_MARK		"\n/* quorate: in turn */"

/* The last parameters of a request for pieces */
typedef enum Argument
{
	ARGUMENT_TEXT,				/* the client's statement */
	ARGUMENT_GATHERER,
	ARGUMENT_STAMP,				/* null: the transaction has its snapshot */
	ARGUMENT_NOW,				/* null: it has its time */
	ARGUMENT_FORMATS,			/* a byte each, as in Bind.  Null: never "final". */
	ARGUMENT_TEMPORARY,			/* the columns of the temporary tables at home */
	ARGUMENT_ROUND,
	ARGUMENT_SETTINGS,			/* only for a function's query: see sharding/executor/functions.c */
	ARGUMENT_COUNT
} Argument;

typedef void (*AskOthers) (const char *shape, void *context);

/* What ARGUMENT_SETTINGS says about a function's query */
typedef struct Asker
{
	Keeping		keeping;
	Context		context;
	Context		fetcher;		/* only for a cursor that is fetched in another context.  Otherwise it has no user. */
} Asker;

/* pieces.c */

/* Among the names of ARGUMENT_SETTINGS: the user of a cursor's fetch, and the beginning of its items.  Release 0.3 ignores them. */
#define FETCHER_NAME	"quorate_fetcher.user"
#define FETCHER_PREFIX	"quorate_fetch."

extern bool shard_pieces_may_ask;
extern const Oid shard_argument_types[];
extern ParamExternData *shard_arguments_of(const char *call, const Oid *types, int count);
extern char *shard_run_own_pieces(ParamListInfo params, Keeping keeping, AskOthers ask, void *context, int64 *clock);
extern void shard_stage_chunks(StringInfo all, void (*relocate) (StringInfo order));
extern void shard_send_value(char kind, StringInfo value);
extern DestReceiver *shard_piece_receiver(const char *shape, int piece, char kind);
extern Asker shard_read_asker(Datum settings, bool is_own);

/* locks.c */
extern void shard_begin_locks(Piece *locking, PlannedStmt *plan, const char *text, ParamListInfo params, QueryEnvironment *staged,
							  const char *shape, int piece, char kind);
extern void shard_take_candidates(StringInfo chunk);
extern void shard_follow_lock_order(StringInfo chunk);
extern void shard_require_locks_taken(const char *shape);
extern void shard_end_staging_after_locks(void);

/* changed_rows.c */
extern void shard_number_locked_rows(QueryDesc *query);
extern void shard_note_fetch(void);

/* staged.c */
extern bool shard_is_after_writes;
extern void shard_begin_staging(const char *text, const char *gatherer, Split split, Snapshot snapshot);
extern Snapshot shard_go_on_staging(const char *text, Split split);
extern void shard_watch_staged_rows(List *queries, bool may_change_context);
extern struct EarlyRows *shard_take_early_rows(QueryDesc *rest);
extern void shard_end_staging(void);
extern void *shard_suspend_staging(void);
extern void shard_resume_staging(void *suspended);
extern char *shard_text_of_rest(const char *text, Split split);
extern QueryEnvironment *shard_staged_for(Query *query);
extern void shard_describe_piece(int piece, const char *plan, double rows);
extern void shard_stage_own_row(int piece, TupleTableSlot *row);
extern void shard_stage_rows(StringInfo chunk);
extern void shard_check_files(Snapshot snapshot, List *relations);
extern void shard_release_stagings(void);
extern void shard_undo_staging(SubTransactionId own);
extern int	shard_rewrite_rest(Query *query, const char *text, int options);
extern struct Staging *shard_prepare_rest(QueryDesc *query);
extern void shard_watch_rest(QueryDesc *query, int eflags, struct Staging *staging);
extern bool shard_enter_rest(QueryDesc *query);
extern void shard_explain_pieces(PlannedStmt *plan, struct ExplainState *state);

/* rows.c */
typedef struct RowCoder RowCoder;

extern bool shard_can_travel(Oid type);
extern bool shard_has_binary_format(Oid type);
extern RowCoder *shard_row_coder(TupleDesc columns, bool writes);
extern void shard_write_row(RowCoder *coder, TupleTableSlot *row, StringInfo into);
extern void shard_read_row(RowCoder *coder, StringInfo from, Datum *values, bool *nulls);
extern int	shard_write_exactly(void);
extern void shard_read_stored_values(void);
extern int	shard_use_plain_settings(void);
extern char *shard_exact_text(Datum value, Oid type);
extern char *shard_literal(Datum value, bool is_null, Oid type, bool with_type);

/* functions.c */

/* Starts the rest of a gathered query, with the stages that hooks.c runs after the choice of a place. */
typedef void (*StartPlan) (QueryDesc *query, int eflags);

extern bool shard_would_gather(QueryDesc *query, int eflags);
extern bool shard_start_gathering(QueryDesc *query, int eflags, StartPlan start, Query *source, bool may_be_declined);
extern int64 shard_forward(const char *request, const char *text, const char *more);
extern void shard_before_fetch(QueryDesc *query);
extern RangeTblEntry *shard_text_for_gathering(Query *query, const char *text, ParamListInfo params);
extern void shard_note_planning(void);
extern void shard_share_snapshot_for(QueryDesc *query, int eflags);
extern bool shard_start_if_gathered(QueryDesc *query, int eflags, StartPlan start);

/* sequences.c */
extern Size shard_blocks_size(void);
extern void shard_attach_blocks(void);
extern void shard_reserve_values(Oid sequence, int64 count);

/* numbers.c */
extern void shard_define_numbers(void);
extern bool shard_is_fetched_id(uint64 id);
extern bool shard_take_original_check(void);
extern void shard_check_number_call(Oid function, bool is_original);

/* home_snapshots.c */
extern void shard_note_homes_id(uint64 id);
extern Datum shard_homes_snapshot(void);

/* own_ids.c */
extern char *shard_ask_to_skip_ids(uint64 wanted, uint64 *next);
extern void shard_let_home_reach(uint64 number);
extern bool shard_gave_own_id(uint64 id);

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

#endif							/* QUORATE_SHARDING_EXECUTOR_H */
