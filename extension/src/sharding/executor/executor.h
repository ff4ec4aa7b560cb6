/*-------------------------------------------------------------------------
 *
 * executor.h
 *	  Run the per-shard pieces of a statement, and then its remainder (the "rest") over their rows.
 *
 *	pieces.c		Run a statement's pieces for a gateway.
 *	kept_plans.c	Keep the plans of pieces that only read, and that come again.
 *	kept_reads.c	Run a read that comes again without analysing and splitting it.
 *	output.c		Send the rows of a piece to the gateway.
 *	merge.c			Leave a simple rest to the gateway, so that a read needs no second statement.
 *	locks.c			Lock the first rows of all shards, for FOR UPDATE with LIMIT or in a cursor.
 *	changed_rows.c	A cursor with FOR UPDATE skips the rows that its own transaction has changed.
 *	new_rows.c		Select this shard's rows when all shards get all rows of an INSERT.
 *	runs.c			Write the rows of a MERGE, or of an INSERT in or beside WITH, in the order of their source.
 *	staged.c		Keep the rows of pieces, and run the rest of a statement over them.
 *	filled.c		Tables and materialized views that a query fills.
 *
 *-------------------------------------------------------------------------
 */
#ifndef QUORATE_SHARDING_EXECUTOR_H
#define QUORATE_SHARDING_EXECUTOR_H

#include "quorate.h"

#include "commands/explain.h"

#include "sharding/planner/planner.h"
#include "sharding/session/session.h"
#include "sharding/transaction/transaction.h"

/* A gateway adds this to a statement whose shards run their pieces one after the other, see pieces.c. */
#define TURNS_MARK		"\n/* quorate: in turn */"

/* Added to the number of a piece in a chunk: each row follows its number in the source of an INSERT, in 32 bits. */
#define NUMBERED_ROWS	0x40000000

/* The last parameters of a request for pieces */
typedef enum Argument
{
	ARGUMENT_TEXT,				/* the client's statement */
	ARGUMENT_GATHERER,
	ARGUMENT_STAMP,				/* null: the transaction has its snapshot */
	ARGUMENT_NOW,				/* null: it has its time */
	ARGUMENT_FORMATS,			/* a byte each, as in Bind.  Null: never "final". */
	ARGUMENT_TEMPORARY,			/* the columns of the temporary tables at home */
	ARGUMENT_ROUND,				/* null: the first, and a gateway that gives formats can merge */
	ARGUMENT_SETTINGS,			/* only for a function's query: see sharding/calls/functions.c */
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

/* How a gateway makes the client's rows of those of the only piece */
typedef struct Merge
{
	bool		has_totals;		/* false: it merges sorted rows */
	const char *rule;			/* one word for the gateway */
	List	   *results;		/* the statement's target list */
	List	   *columns;		/* for each column of the client, that of the piece, from 0 */
	List	   *keys;
	Node	   *offset;			/* these two make the rule for sorted rows */
	Node	   *limit;
} Merge;

/* What a read needs to run again */
typedef struct KeptRead
{
	PlannedStmt *plan;			/* of its only piece */
	List	   *relations;		/* the tables and views that it names */
	Merge	   *merge;			/* or NULL */
	char		shape[SHAPE_LENGTH + 1];
} KeptRead;

/* The piece of a cursor that locks its rows when they are fetched, see calls/cursor_locks.c */
typedef struct LateLocks
{
	int			cursor;			/* the gateway's number for it */
	Tuplestorestate *rows;		/* where the rest reads them */
	uint64		wanted;			/* by the present fetch.  0: all. */
	bool		is_drained;
} LateLocks;

/* pieces.c */

/* Among the names of ARGUMENT_SETTINGS: the user of a cursor's fetch, and the beginning of its items. */
#define FETCHER_NAME	"quorate_fetcher.user"
#define FETCHER_PREFIX	"quorate_fetch."

extern bool shard_pieces_may_ask;
extern const Oid shard_argument_types[];
extern ParamExternData *shard_arguments_of(const char *call, const Oid *types, int count);
extern void shard_keep_held_snapshot(void);
extern char *shard_run_own_pieces(ParamListInfo params, Keeping keeping, AskOthers ask, void *context, int64 *clock);
extern void shard_stage_chunks(StringInfo all, void (*relocate) (StringInfo order));
extern Asker shard_read_asker(Datum settings, bool is_own);

/* kept_plans.c */
extern PlannedStmt *shard_plan_piece(Query *query, const char *text, int piece, ParamListInfo params, bool *is_generic);

/* kept_reads.c */
extern const KeptRead *shard_find_kept_read(const char *key, bool *is_steady);
extern void shard_keep_read(const char *key, const KeptRead *read, List *queries);

/* output.c */
extern void shard_send_value(char kind, StringInfo value);
extern DestReceiver *shard_piece_receiver(const char *shape, int piece, char kind, bytea *formats);
extern void shard_send_for_merge(DestReceiver *receiver, const Merge *merge);
extern void shard_send_with_numbers(DestReceiver *receiver, EState *insert);
extern void shard_describe_final_rows(List *targets, bytea *formats);

/* merge.c */
extern Merge *shard_leave_rest_to_gateway(Query *rest, Split *split, ParamListInfo params);
extern bool shard_make_merge_rule(Merge *merge, ParamListInfo params);
extern Merge *shard_copy_merge(const Merge *merge);
extern void shard_write_sort_keys(const Merge *merge, TupleTableSlot *row, StringInfo into);

/* locks.c */
extern void shard_begin_locks(Piece *locking, PlannedStmt *plan, const char *text, ParamListInfo params, QueryEnvironment *staged,
							  const char *shape, int piece, char kind);
extern void shard_take_candidates(StringInfo chunk);
extern void shard_follow_lock_order(StringInfo chunk);
extern void shard_require_locks_taken(const char *shape);

/* changed_rows.c */
extern void shard_number_locked_rows(QueryDesc *query);
extern void shard_note_fetch(void);

/* runs.c */
extern void shard_skip_statement_triggers(ModifyTableState *write, bool before);
extern bool shard_put_off_piece(PlannedStmt *plan, ParamListInfo params, int piece, char kind);
extern bool shard_keep_rows_for_runs(QueryDesc *query, int piece, char kind);
extern bool shard_write_next_run(const char *text, bytea *formats);

/* staged.c */
extern bool shard_is_after_writes;
extern void shard_begin_staging(const char *text, const char *gatherer, Split split, Snapshot snapshot);
extern Snapshot shard_go_on_staging(const char *text, Split split);
extern void shard_watch_staged_rows(List *queries, bool may_change_context);
extern struct EarlyRows *shard_take_early_rows(QueryDesc *rest);
extern void shard_keep_staging_for(QueryDesc *piece);
extern void shard_stage_when_fetched(int piece, int cursor);
extern LateLocks *shard_late_locks_of(QueryDesc *rest);
extern void shard_end_staging(void);
extern void *shard_suspend_staging(void);
extern void shard_resume_staging(void *suspended);

/* Runs the statement while the waiting Staging is put aside, and then undoes the overrides that it has left. */
#define with_staging_aside(statement) \
	do { \
		void	   *outer_staging = shard_suspend_staging(); \
		PG_TRY(2); \
		{ \
			undoing_overrides(statement); \
		} \
		PG_FINALLY(2); \
		{ \
			shard_resume_staging(outer_staging); \
		} \
		PG_END_TRY(2); \
	} while (0)

extern char *shard_text_of_rest(const char *text, Split split);
extern QueryEnvironment *shard_staged_for(Query *query);
extern void shard_describe_piece(int piece, const char *plan, double rows);
extern void shard_stage_own_row(int piece, TupleTableSlot *row, int64 number);
extern void shard_stage_rows(StringInfo chunk);
extern void shard_check_files(Snapshot snapshot, List *relations);
extern void shard_release_stagings(void);
extern void shard_undo_staging(SubTransactionId own);
extern int	shard_rewrite_rest(Query *query, const char *text, int options);
extern struct Staging *shard_prepare_rest(QueryDesc *query);
extern void shard_watch_rest(QueryDesc *query, int eflags, struct Staging *staging);
extern void shard_note_finishing_piece(QueryDesc *piece, int number);
extern const Writes *shard_writes_around(QueryDesc *query, int *place);
extern struct Staging *shard_staging_of_write(QueryDesc *query);
extern List **shard_writes_put_off(struct Staging *staging);
extern MemoryContext shard_memory_of_staging(struct Staging *staging);
extern Tuplestorestate *shard_new_rows_of_staging(struct Staging *staging);
extern void shard_go_on_waiting(struct Staging *staging);
extern Snapshot shard_enter_run(struct Staging *staging, int piece, QueryEnvironment **staged, const char **shape);
extern bool shard_enter_rest(QueryDesc *query, uint64 count);
extern void shard_explain_pieces(PlannedStmt *plan, struct ExplainState *state);

/* filled.c */
extern bool shard_is_filling(Node *statement);
extern PlannedStmt *shard_own_part_of_filling(PlannedStmt *pstmt);
extern void shard_check_refresh(RefreshMatViewStmt *refresh);
extern Query *shard_analyse_part(ParseState *state, Node *statement, Node *part, bool *runs);
extern void shard_begin_as_owner(void);
extern void shard_end_as_owner(void);

#endif							/* QUORATE_SHARDING_EXECUTOR_H */
